//! Reads a `map` of the request as cases. In each of them the variable is known, so any directive can use it.

use super::headers::is_hop_by_hop;
use super::locations::Route;
use super::rewrite::{self, Condition};
use super::variables::{self, Constants};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;

/// Maximum number of cases of a location, all of whose rules are repeated for each case.
const LOCATION_CASES_MAX: usize = 8;
const VARIABLES_MAX: usize = 2;
/// nginx's own variable that depends on a header, as a map does.
const CHAIN: &str = "proxy_add_x_forwarded_for";

/// The value of a variable for the requests that meet the condition, and that of no earlier case.
pub(super) struct Case {
    pub(super) condition: Condition,
    pub(super) value: String,
}

/// The cases of a variable; `None` if it is no map, or one of them has no translation.
pub(super) fn cases(name: &str, scope: &Scope<'_>, constants: &Constants) -> Option<Vec<Case>> {
    let (source, mut entries, default) = if name == CHAIN {
        let absent = ("=", String::new(), "$remote_addr");
        ("http_x_forwarded_for", vec![absent], "$http_x_forwarded_for, $remote_addr")
    } else {
        let map = variables::definition(name, scope).filter(|it| it.name == "map")?;
        let source = map
            .arg(0)
            .strip_prefix('$')
            .filter(|it| it.chars().all(|it| it.is_ascii_alphanumeric() || it == '_'))?;
        let listed = map.block.statements().iter().filter(|it| !matches!(&*it.name, "default" | "volatile"));
        // nginx tries the texts before the regular expressions.
        let (patterns, texts): (Vec<_>, Vec<_>) = listed.partition(|it| it.name.starts_with('~'));
        let entries = texts
            .into_iter()
            .chain(patterns)
            .map(|entry| comparison(source, entry))
            .collect::<Option<Vec<_>>>()?;
        (source, entries, map.block.get("default").map_or("", |it| it.arg(0)))
    };
    entries.dedup_by(|(operator, later, value), (earlier_operator, earlier, earlier_value)| {
        let joins = operator.starts_with('~') && operator == earlier_operator && value == earlier_value;
        if joins {
            earlier.extend(["|", later.as_str()]);
        }
        joins
    });
    let case = |(operator, operand, value): &(&str, String, &str)| {
        let condition = rewrite::compare((source, operator, operand), scope, constants)?;
        Some(Case { condition, value: (*value).to_owned() })
    };
    let last = Case { condition: Condition::Constant(true), value: default.to_owned() };
    entries.iter().map(case).chain([Some(last)]).collect()
}

/// The operator, the operand and the value of an entry.
fn comparison<'e>(source: &str, entry: &'e Statement) -> Option<(&'static str, String, &'e str)> {
    let value = entry.args.words_from(0).first()?;
    let text = entry.name.strip_prefix('\\').unwrap_or(&entry.name);
    Some(match ["~*", "~"].into_iter().find_map(|it| Some((it, entry.name.strip_prefix(it)?))) {
        Some((operator, pattern)) => (operator, pattern.to_owned(), value),
        // A map ignores the case of a text.
        None if source.starts_with("http_") && !text.is_empty() => {
            ("~", format!("^(?i:{})$", regex::escape(text)), value)
        }
        None => ("=", text.to_owned(), value),
    })
}

/// A variable that the content of a location needs, with its cases and the directive that uses it.
pub(super) fn needed<'a>(
    route: &Route<'a>,
    routes: &[Route<'a>],
    is_rewritten: bool,
    constants: &Constants,
) -> Option<(String, Vec<Case>, &'a Statement)> {
    let scope = &route.scope;
    let has = |route: &Route<'_>, name| route.scope.own().get(name).is_some();
    let mut users: Vec<_> =
        ["add_header", "auth_basic", "root"].iter().flat_map(|it| scope.all(&[it])).collect();
    users.extend(scope.own().any_of(&["proxy_pass", "fastcgi_pass"]));
    if has(route, "proxy_pass") {
        // These have a translation of their own for what only fills in a header.
        let fills_in = |header: &&Statement| {
            let [name, value] = header.args.peek() else { return true };
            let own = format!("$http_{}", name.to_ascii_lowercase().replace('-', "_"));
            let variable = value.trim_start_matches('$');
            variable == CHAIN
                || is_hop_by_hop(name)
                || variables::map_default(variable, (&own, &own), scope).is_some()
        };
        users.extend(scope.all(&["proxy_set_header"]).into_iter().filter(|it| !fills_in(it)));
    } else if has(route, "fastcgi_pass") {
        users.extend(scope.all(&["fastcgi_param"]));
    } else if has(route, "try_files") || scope.get("index").is_some() {
        let runners = routes.iter().filter(|it| has(it, "fastcgi_pass"));
        users.extend(runners.flat_map(|it| it.scope.all(&["fastcgi_param"])));
    }
    let is_final_path = has(route, "proxy_pass") && !is_rewritten;
    let usable = |name: &str, user: &'a Statement| {
        let source = variables::definition(name, scope).map(|map| map.args.peek().concat());
        let is_map = source.is_some() || name == CHAIN;
        let is_open = is_map
            && constants.cases.len() < VARIABLES_MAX
            && constants.cases.iter().all(|(known, _)| known != name)
            && constants.template(&format!("${name}"), scope).is_none()
            && (is_final_path || !source.is_some_and(|it| it.starts_with("$uri")));
        let all = is_open.then(|| cases(name, scope, constants))??;
        (all.len() <= LOCATION_CASES_MAX).then(|| (name.to_owned(), all, user))
    };
    users.into_iter().find_map(|user| {
        let starts = user.args.peek().iter().flat_map(|word| word.split('$').skip(1));
        let mut names = starts.filter_map(|it| {
            it.trim_start_matches('{').split(|it: char| !it.is_ascii_alphanumeric() && it != '_').next()
        });
        names.find_map(|name| usable(name, user))
    })
}
