//! Finds out what would happen to a request, with the code that decides on real ones, but without a node.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_config::diff::{describe_policy, describe_rule};
use cygnet_config::model::{ClusterConfig, Endpoint, PortRange};
use cygnet_config::{all_servers, shortened};
use http::Uri;
use serde::Serialize;

use crate::access::bans::BanList;
use crate::clients::ClientTable;
use crate::http::compression::Negotiation;
use crate::http::files::{Candidate, Directory, Role, Script, Usage};
use crate::http::message::fields as fields_of;
use crate::http::rules::{AuthResponse, FileRequest, History, Matched, Origin, Request, Scratch};
use crate::plan::files::rule_state::check_rule_files;
use crate::plan::model::{Admin, Plan, ServicePlan, SourceAddress};
use crate::plan::registry::Registry;
use crate::plan::routing::dispatch::{Action, Decision, Forward, dispatch};
use crate::tls::{ClientFacts, ClientPolicy, Verification};

/// A request to explain.
#[derive(Clone, Copy, Debug)]
pub struct Query<'a> {
    pub url: &'a str,
    pub method: &'a str,
    /// Lines of the form `Name: value`.
    pub headers: &'a [String],
    pub client: IpAddr,
    /// The address that the client connects to, if several listen on the URL's port.
    pub address: Option<IpAddr>,
}

/// What happens to a request. Fields are only ever added.
#[derive(Debug, Default, Serialize)]
pub struct Explanation {
    /// The address that receives the request.
    pub listen: String,
    /// The site or service whose rules decide; `None` if no site has the host.
    pub site: Option<String>,
    /// The number of the rule that matches, from 1, and its keys.
    pub rule: Option<usize>,
    pub rule_text: Option<String>,
    /// The policies that match.
    pub policies: Vec<ExplainedPolicy>,
    /// The other rules whose restrictions hold for the request.
    pub restrictions: Vec<ExplainedPolicy>,
    /// The client, if the request comes from a trusted proxy.
    pub client: Option<IpAddr>,
    /// The requests to authentication services. The other fields assume that these permit the request.
    pub auth: Vec<String>,
    /// Whether the body is buffered.
    pub buffer: bool,
    /// The files of which the first that exists is sent.
    pub files: Vec<String>,
    /// Those of `files` that run instead.
    pub scripts: Vec<String>,
    /// The script that the servers run, by its path there. With `scripts`, the other fields are those for the first one.
    pub script: Option<String>,
    pub path_info: Option<String>,
    /// Whether the client accepts gzip; `None` if responses are not compressed.
    pub compress: Option<bool>,
    /// The status, if Cygnet responds itself, and the reason if that is a refusal.
    pub status: Option<u16>,
    pub reason: Option<String>,
    /// The service whose servers get the request otherwise, and the request target that they get.
    pub service: Option<String>,
    pub servers: Vec<String>,
    pub target: Option<String>,
    /// The headers that are set, as `Name: value`, or removed, as `-Name`.
    pub request_headers: Vec<String>,
    pub response_headers: Vec<String>,
    /// What may make a node decide otherwise.
    pub notes: Vec<String>,
}

/// A policy that applies to a request.
#[derive(Debug, Serialize)]
pub struct ExplainedPolicy {
    /// Its number, from 1, and its keys.
    pub number: usize,
    pub text: String,
    /// Set if it applies only when this file is the one that is sent. The other fields of the explanation ignore it then.
    pub file: Option<String>,
}

/// Explains a request, as if all servers were usable. Reads the files that rules name, and blocks on a password's hash.
///
/// # Errors
/// The cause and the remedy, if the query is invalid or no rules would see the request.
pub fn explain(config: &ClusterConfig, query: &Query<'_>) -> Result<Explanation, (String, &'static str)> {
    let url = query.url.split('#').next().unwrap_or_default();
    let invalid =
        || (format!("\"{}\" is not a URL", shortened(url)), "write it as https://www.example.org/path");
    let uri: Uri = url.parse().ok().filter(|_| url.is_ascii()).ok_or_else(invalid)?;
    let (is_tls, host) = match (uri.scheme_str(), uri.authority()) {
        (Some(scheme @ ("http" | "https")), Some(host)) if !host.as_str().contains('@') => {
            (scheme == "https", host)
        }
        _ => return Err(invalid()),
    };
    let target = uri.query().map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path()));
    let (fields, content_length) = fields(host.as_str(), query.headers)?;
    let plan = Registry::new(1)
        .plan(config, &ClientTable::new(1), &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Kernel));
    let name = host.host().trim_matches(['[', ']']).trim_end_matches('.');
    let port = host.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let (entry, listen) = find_entry(&plan, name, (query.address, port), is_tls)?;
    let site = entry.sites.as_ref().map(|sites| sites.host(name.as_bytes()));
    let service = site.flatten().map_or(entry, |found| &found.site);
    let verification = match &service.tls {
        Some(Ok(context)) => context.verification(&name.to_ascii_lowercase()).unwrap_or_default(),
        _ => Verification {
            policy: service.settings.tls.as_ref().map(ClientPolicy::of).unwrap_or_default(),
            content: 0,
        },
    };
    let tls = is_tls.then_some(ClientFacts { verification, certificate: None });

    let mut scratch = Scratch::default();
    let mut found =
        Explanation { listen: listen.to_string(), notes: notes(config), ..Explanation::default() };
    let mut history = History::default();
    loop {
        let request = Request {
            method: query.method.as_bytes(),
            target: target.as_bytes(),
            host: host.as_str().as_bytes(),
            fields: fields.as_bytes(),
            content_length,
            origin: Origin::direct(SocketAddr::new(query.client, 49152), is_tls),
            tls,
            history: &history,
        };
        let decision = dispatch(entry, &request, &BanList::default(), &mut scratch, Time(0));
        found.site = decision.site.sites.is_none().then(|| decision.site.name.to_string());
        found.rule = decision.matched.rule.map(|position| position + 1);
        found.rule_text =
            decision.matched.rule.map(|position| describe_rule(&decision.site.settings.rules[position]));
        if !history.lacks_file && history.script.is_none() {
            explain_restrictions(entry, &request, &decision, &mut found);
        }
        found.client = decision.origin.is_proxied.then(|| decision.origin.client.ip());
        let compress = decision.site.rules.as_ref().and_then(|rules| rules.compress(decision.matched.rule));
        found.compress = compress.map(|types| Negotiation::new(types, request.fields, false).accepts_gzip());
        history.is_resumed = true;
        match decision.action {
            Action::Wait(time) => std::thread::sleep(time),
            Action::Authenticate(subrequest) => {
                found.auth.push(format!("{}: GET {}", subrequest.service.name, subrequest.settings.path));
                history.auth.push(AuthResponse {
                    status: 200,
                    ..AuthResponse::failed(Arc::clone(subrequest.settings))
                });
            }
            Action::Serve(FileRequest { root, wanted, has_servers, .. }, response) => {
                let shown = |file: &Candidate| match file.role {
                    Role::Listing => format!("the listing of {}", root.join(&file.path).display()),
                    _ => root.join(&file.path).display().to_string(),
                };
                found.files = wanted.candidates.iter().map(shown).collect();
                found.files.dedup();
                found.scripts =
                    wanted.candidates.iter().filter(|it| it.usage != Usage::Send).map(shown).collect();
                found.scripts.dedup();
                history.script =
                    wanted.candidates.iter().find_map(|it| as_found(it, &wanted.directory, &root));
                if history.script.is_some() {
                    continue;
                }
                if !has_servers {
                    let status = found.files.is_empty().then_some(404);
                    return Ok(Explanation {
                        status,
                        response_headers: response.edits().describe(response.values),
                        ..found
                    });
                }
                history.lacks_file = true;
            }
            Action::Forward(forward) => return Ok(forwarded(&forward, &target, &fields, found)),
            Action::Respond(response) => {
                let reason = Some(response.reason.to_owned()).filter(|reason| !reason.is_empty());
                let (status, response_headers) = (Some(response.status), lines(response.headers));
                return Ok(Explanation { status, reason, response_headers, ..found });
            }
        }
    }
}

/// The entry in the history for a candidate that exists, if it is a script.
fn as_found(
    file: &Candidate,
    directory: &Arc<Directory>,
    root: &Path,
) -> Option<Box<(Arc<Directory>, Script)>> {
    let script = file.script(directory.fastcgi.root.as_deref().unwrap_or(root))?;
    Some(Box::new((Arc::clone(directory), script)))
}

/// Sets the policies and the restricting rules of a decision, and those that one of its files would add.
fn explain_restrictions(
    entry: &Arc<ServicePlan>,
    request: &Request<'_>,
    decision: &Decision<'_>,
    found: &mut Explanation,
) {
    let settings = &decision.site.settings;
    found.policies.clear();
    found.restrictions.clear();
    let mut add = |matched: Matched, known: Matched, file: Option<String>| {
        let explained =
            |position: usize, text| ExplainedPolicy { number: position + 1, text, file: file.clone() };
        for position in matched.policies.positions().filter(|at| !known.policies.contains(*at)) {
            found.policies.push(explained(position, describe_policy(&settings.policies[position])));
        }
        // A rule that refuses a file takes the place of the one that has found it.
        let refusal = matched.rule.filter(|_| matched.rule != decision.matched.rule);
        let logins = matched.restrictions.positions().filter(|at| !known.restrictions.contains(*at));
        for position in logins.chain(refusal) {
            found.restrictions.push(explained(position, describe_rule(&settings.rules[position])));
        }
    };
    add(decision.matched, Matched::default(), None);
    let Action::Serve(FileRequest { root, wanted, .. }, _) = &decision.action else { return };
    let mut files: Vec<_> = wanted.candidates.iter().collect();
    files.dedup_by_key(|candidate| &candidate.path);
    for candidate in files {
        let file = &candidate.path;
        let history = match as_found(candidate, &wanted.directory, root) {
            None => History { files: vec![file.clone()], ..History::uncounted() },
            script => History { script, ..History::uncounted() },
        };
        let request = Request { history: &history, ..*request };
        let with_file =
            dispatch(entry, &request, &BanList::default(), &mut Scratch::default(), Time(0)).matched;
        add(with_file, decision.matched, Some(root.join(file).display().to_string()));
    }
}

/// The header lines of the request, and its `Content-Length`.
fn fields(host: &str, headers: &[String]) -> Result<(String, Option<u64>), (String, &'static str)> {
    let (mut fields, mut content_length) = (format!("Host: {host}\r\n"), None);
    for header in headers {
        let Some((name, value)) = header.split_once(':').filter(|_| !header.contains(char::is_control))
        else {
            return Err((format!("\"{}\" is not a header", shortened(header)), "write it as 'Name: value'"));
        };
        if name.eq_ignore_ascii_case("host") {
            return Err(("the host comes from the URL".to_owned(), "write it there"));
        }
        if name.eq_ignore_ascii_case("content-length") {
            content_length = value.trim().parse().ok();
        }
        fields += &format!("{name}:{value}\r\n");
    }
    Ok((fields, content_length))
}

/// The port of sites, or the service, that the client would connect to. One that has a site for the host is preferred.
fn find_entry<'p>(
    plan: &'p Plan,
    host: &str,
    (address, port): (Option<IpAddr>, u16),
    is_tls: bool,
) -> Result<(&'p Arc<ServicePlan>, SocketAddr), (String, &'static str)> {
    let services = plan.services.iter().filter(|service| service.settings.site.is_none());
    let fits = |at: &PortRange| {
        at.ports().contains(&port) && address.is_none_or(|ip| at.ip() == ip || at.ip().is_unspecified())
    };
    let listening = plan.ports.iter().chain(services).filter_map(|entry| {
        let at = entry.settings.listen.iter().filter_map(Endpoint::range).find(fits)?;
        // Browsers and curl offer these protocols.
        let routed = entry
            .routes
            .as_ref()
            .filter(|_| is_tls)
            .and_then(|routes| routes.service(host, &["h2", "http/1.1"]));
        Some((routed.unwrap_or(entry), SocketAddr::new(at.ip(), port)))
    });
    let rank = |(entry, _): &(&Arc<ServicePlan>, SocketAddr)| {
        let lacks_host = entry.sites.as_ref().is_some_and(|sites| sites.host(host.as_bytes()).is_none());
        (!entry.balances_requests(), entry.tls.is_some() != is_tls, lacks_host)
    };
    match listening.min_by_key(rank) {
        None => Err((format!("no site or service listens on port {port}"), "write the port in the URL")),
        Some((entry, at)) if !entry.balances_requests() => {
            let what = format!("service {} listens on {at}, and does not balance by request", entry.name);
            Err((what, "only sites, and services with balance = \"request\", have rules to explain"))
        }
        Some((entry, at)) if entry.tls.is_some() != is_tls => match is_tls {
            true => Err((format!("{at} has no TLS"), "write http://")),
            false => Err((format!("{at} expects TLS"), "write https://")),
        },
        Some(found) => Ok(found),
    }
}

fn forwarded(forward: &Forward<'_>, target: &str, fields: &str, found: Explanation) -> Explanation {
    let mut request_headers = forward.request_edits.describe(forward.request_values);
    let filtered =
        fields_of(fields.as_bytes()).filter(|field| !field.is("host") && forward.filters(field.name));
    request_headers.extend(filtered.map(|field| format!("-{} (the client's)", field.name.escape_ascii())));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let call = forward.script.as_deref();
    Explanation {
        buffer: forward.buffers,
        script: call.map(|call| text(&call.script_filename)),
        path_info: call.map(|call| text(&call.path_info)).filter(|path| !path.is_empty()),
        service: Some(forward.service.name.to_string()),
        servers: all_servers(&forward.service.settings).map(|server| server.name.clone()).collect(),
        target: Some(forward.target.map_or_else(|| target.to_owned(), text)),
        request_headers,
        response_headers: forward.response.edits().describe(forward.response.values),
        ..found
    }
}

fn lines(bytes: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect()
}

fn notes(config: &ClusterConfig) -> Vec<String> {
    let files = check_rule_files(config, &ClusterConfig::default()).into_iter();
    let countries = config.acls.iter().filter(|acl| acl.names_countries());
    let countries =
        countries.map(|acl| format!("the country entries of access list {} match no client here", acl.name));
    files.map(|problem| format!("on this machine: {}", problem.what)).chain(countries).collect()
}
