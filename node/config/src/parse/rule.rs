//! Parses and validates `[[service.rule]]` and `[[site.rule]]`.

use crate::document::section::Section;
use crate::document::tables;
use crate::keys::{self, CONDITIONS, RULE, policy_line};
use crate::model::{Clients, Conditions, Fallback, Listed, Policy, Rule, UsableBelow};
use crate::text::problem::{Fault, Report};
use crate::values::host_patterns;
use crate::values::literals::Stem;
use crate::values::path_index::PathIndex;
use crate::values::regexes::groups;

/// Maximum number of rules of one service. Those that name no beginning of a path are matched in turn.
pub const RULES_MAX: usize = 10_000;

/// The tables of a service's rules, which messages name by their number.
pub(crate) fn sections<'d>(service: &Section<'d>, report: &mut Report<'_>) -> Vec<Section<'d>> {
    service.tables(report, "rule", "", RULES_MAX)
}

/// Reads the rules of a service.
pub(crate) fn rules(service: &Section<'_>, report: &mut Report<'_>) -> Option<Vec<Rule>> {
    let sections = sections(service, report);
    let rules: Vec<Option<Rule>> = sections.iter().map(|section| rule(section, report)).collect();
    let valid = || rules.iter().enumerate().filter_map(|(at, rule)| Some((at, rule.as_ref()?)));
    let lasting = valid().filter(|(_, rule)| !is_maintenance(rule));
    let index = PathIndex::new(lasting.map(|(at, rule)| (at, &rule.when)));
    for (at, rule) in valid() {
        let section = &sections[at];
        // A rule that takes all paths of this one takes the first of each condition too.
        let samples =
            Stem::by_condition(&rule.when).map(|stems| stems.into_iter().next().unwrap_or_default());
        let hides = |earlier: usize| {
            (earlier < at && rules[earlier].as_ref().is_some_and(|it| hides(it, rule))).then_some(())
        };
        let hiding = samples.iter().filter_map(|sample| index.first(sample.as_bytes(), hides));
        if let Some((earlier, ())) = hiding.min() {
            let what =
                format!("rule {} matches all requests of this rule, and the first match wins", earlier + 1);
            let remedy = match as_policy(rule) {
                Some(remedy) if !section.has("servers") => remedy,
                _ => "move this rule above it, or merge the two".to_owned(),
            };
            section.fault_here(report, Fault::new(what, remedy));
        }
    }
    rules.into_iter().collect()
}

fn rule(section: &Section<'_>, report: &mut Report<'_>) -> Option<Rule> {
    let (mut rule, problems) = (Rule::default(), report.count());
    section.refuse_unknown(report, &[keys::names(CONDITIONS), keys::names(RULE)].concat());
    tables::read_values(CONDITIONS, section, report, &mut rule.when);
    tables::read_values(RULE, section, report, &mut rule);
    if report.count() == problems {
        refuse_contradictions(section, &rule, report);
    }
    (report.count() == problems).then_some(rule)
}

fn refuse_contradictions(section: &Section<'_>, rule: &Rule, report: &mut Report<'_>) {
    if rule.on_demand && !section.has("servers") {
        let fault = Fault::new(
            "the rule has no `servers`",
            "add them, or write on_demand in the table of the server",
        );
        section.fault(report, "on_demand", fault);
    }
    if *rule == Rule::default() && !section.has("servers") {
        section.fault_here(report, Fault::new("the rule has no condition and no action", "remove it"));
    }
    let conflicts: [(&str, &[&str]); 6] = [
        ("scripts", &["redirect", "respond", "health"]),
        ("files", &["redirect", "respond", "health"]),
        ("redirect", &["respond", "health", "service", "rewrite", "request_headers", "max_body"]),
        ("respond", &["health", "service", "rewrite", "request_headers", "max_body"]),
        ("health", &["rewrite", "request_headers", "max_body"]),
        ("text", &["file"]),
    ];
    for (key, others) in conflicts.into_iter().filter(|(key, _)| section.has(key)) {
        for other in others.iter().filter(|other| section.has(other)) {
            let what = format!("this has no effect in a rule with `{key}`");
            section.fault(report, other, Fault::new(what, "remove one of the two"));
        }
    }
    let requirements = [
        ("status", "redirect"),
        ("text", "respond"),
        ("file", "respond"),
        ("fastcgi", "scripts"),
        ("media_types", "files"),
        ("precompressed", "files"),
        ("link_targets", "files"),
        ("dot_files", "files"),
        ("listing", "files"),
    ];
    let of_static_files = [("fallback", "files"), ("try_files", "files")];
    let requirements =
        requirements.into_iter().chain(of_static_files.into_iter().filter(|_| !rule.runs_scripts()));
    for (key, required) in requirements.filter(|(key, it)| section.has(key) && !section.has(it)) {
        let what = format!("this has no effect without `{required}`");
        section.fault(report, key, Fault::new(what, format!("add `{required}`, or remove it")));
    }
    if rule.first_match && !rule.refuses() && !rule.requires_login() {
        let what = "this has no effect without `basic_auth`, `auth`, or `respond` from 400 on";
        section.fault(report, "first_match", Fault::new(what, "remove it"));
    }
    if let Some(status @ (204 | 205 | 304)) =
        rule.respond.filter(|_| rule.text.is_some() || rule.file.is_some())
    {
        let what = format!("a response with status {status} has no body");
        section.fault(report, "respond", Fault::new(what, "write 200, or remove the body"));
    }
    if rule.files.is_some() && !rule.forwards() {
        for key in ["service", "servers"].into_iter().filter(|key| section.has(key)) {
            let what = "this has no effect in a rule with `files`";
            section.fault(report, key, Fault::new(what, "add fallback = \"servers\", or remove it"));
        }
    }
    if matches!(rule.fallback, Some(Fallback::Script(..))) && rule.fallback_script().is_none() {
        let what = "only a script takes a query, and this file is not in `scripts`";
        section.fault(report, "fallback", Fault::new(what, "add it to `scripts`, or remove the query"));
    }
    if rule.runs_scripts() {
        refuse_unfit_for_scripts(section, rule, report);
    }
    refuse_unmatched(section, rule, report);
}

fn refuse_unfit_for_scripts(section: &Section<'_>, rule: &Rule, report: &mut Report<'_>) {
    if rule.files.is_none() && rule.fastcgi.root.is_none() {
        let remedy = "add `files`; or if only the servers have them, fastcgi = { root = \"/var/www/html\" }";
        section.fault(report, "scripts", Fault::new("the scripts have no directory", remedy));
    }
    let fault = match &rule.fallback {
        Some(Fallback::Servers) => {
            Fault::new("the rule's servers only run scripts", "name a script, such as \"/index.php\"")
        }
        Some(Fallback::File(_)) if rule.files.is_none() && rule.fallback_script().is_none() => {
            Fault::new("this is not in `scripts`, and the rule has no `files`", "add it to `scripts`")
        }
        _ => return,
    };
    section.fault(report, "fallback", fault);
}

/// Reports a `rewrite` or a capture that the rule's conditions do not provide for.
fn refuse_unmatched(section: &Section<'_>, rule: &Rule, report: &mut Report<'_>) {
    let (patterns, capture) = (&rule.when.path_regex, usize::from(rule.last_capture()));
    let has_query = rule.rewrite.as_ref().is_some_and(|rewrite| rewrite.to_string().contains('?'));
    if capture > 0 && patterns.iter().all(|pattern| groups(pattern) < capture) {
        let what = format!("the rule uses {{{capture}}}, and no `path_regex` has such a group");
        section.fault(
            report,
            "path_regex",
            Fault::new(what, "write a group in parentheses: path_regex = '^/v1/(.*)'"),
        );
    } else if rule.rewrites_whole_path() && patterns.is_empty() {
        let what =
            "this replaces what `path`, `path_is` or `path_regex` matched, and the rule has none of them";
        section.fault(report, "rewrite", Fault::new(what, "add one; path = \"/\" matches every request"));
    } else if rule.try_files.iter().any(|name| name.last_capture() > 0)
        && ["path", "path_is", "rewrite"].iter().any(|key| section.has(key))
    {
        let what = "groups need the request's whole path, which `path`, `path_is` and `rewrite` change";
        section.fault(report, "try_files", Fault::new(what, "select the requests with `path_regex` alone"));
    } else if has_query && !rule.rewrites_whole_path() {
        let what = "the rest of the path follows this prefix, so it cannot have a query";
        section.fault(report, "rewrite", Fault::new(what, "match the whole path with `path_regex`"));
    }
}

/// Whether a rule takes requests away for a while, so that the rules below it are needed again.
fn is_maintenance(rule: &Rule) -> bool {
    rule.respond == Some(503)
        || (matches!(rule.status, Some(302 | 303 | 307)) && rule.when == Conditions::default())
}

/// Whether the earlier rule matches every request that the later one is written for. When in doubt, it does not.
fn hides(earlier: &Rule, later: &Rule) -> bool {
    let has_exceptions = !earlier.unless.is_empty() || !earlier.unless_clients.is_empty();
    let differs_in_case = later.ignore_case && !earlier.ignore_case && earlier.when.has_path();
    !has_exceptions && !differs_in_case && is_narrower(&later.when, &earlier.when)
}

/// Whether every request that meets `narrow` also meets `wide`. When in doubt, it does not.
#[must_use]
pub fn is_narrower(narrow: &Conditions, wide: &Conditions) -> bool {
    let Conditions {
        host,
        path,
        path_is,
        path_ends,
        path_regex,
        uri_regex,
        method,
        header,
        query,
        clients,
        peer,
        usable_below,
    } = wide;
    let is_below = |prefix: &String, path: &String| {
        let rest = path.strip_prefix(prefix.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || prefix.ends_with('/'))
    };
    let has_name = |wide: &String, narrow: &String| host_patterns::includes(wide, narrow);
    let has_clients = |wide: &Clients, narrow: &Clients| match (wide, narrow) {
        (Clients::Network(wide), Clients::Network(narrow)) => wide.contains(narrow),
        _ => wide == narrow,
    };
    let is_implied = |wide: &UsableBelow| {
        narrow.usable_below.iter().any(|it| it.service == wide.service && it.servers <= wide.servers)
    };
    let has_paths = path.contains(&Listed::Value("/".to_owned()))
        || covers(path, &narrow.path, listed(is_below))
        || covers(path, &narrow.path_is, listed(is_below));
    has_paths
        && header.is_empty()
        && query.is_empty()
        && covers(host, &narrow.host, listed(has_name))
        && covers(path_is, &narrow.path_is, PartialEq::eq)
        && covers(path_ends, &narrow.path_ends, PartialEq::eq)
        && covers(path_regex, &narrow.path_regex, PartialEq::eq)
        && covers(uri_regex, &narrow.uri_regex, PartialEq::eq)
        && usable_below.iter().all(is_implied)
        && covers(method, &narrow.method, PartialEq::eq)
        && covers(clients, &narrow.clients, listed(has_clients))
        && covers(peer, &narrow.peer, listed(has_clients))
}

/// Whether the condition `wide` holds whenever `narrow` does. An empty list is no condition.
fn covers<T>(wide: &[T], narrow: &[T], includes: impl Fn(&T, &T) -> bool) -> bool {
    let is_included = |narrow| wide.iter().any(|wide| includes(wide, narrow));
    wide.is_empty() || (!narrow.is_empty() && narrow.iter().all(is_included))
}

/// Extends a comparison of values to list entries. A file includes only itself.
fn listed<T: PartialEq>(includes: impl Fn(&T, &T) -> bool) -> impl Fn(&Listed<T>, &Listed<T>) -> bool {
    move |wide, narrow| match (wide, narrow) {
        (Listed::Value(wide), Listed::Value(narrow)) => includes(wide, narrow),
        _ => wide == narrow,
    }
}

/// The remedy for a rule that routes nothing, and was written for a restriction or a header.
pub(crate) fn as_policy(rule: &Rule) -> Option<String> {
    let policy = Policy::of_rule(rule);
    (!rule.has_action() && policy.has_effect())
        .then(|| format!("write {} instead, which leaves the route as it is", policy_line(&policy)))
}
