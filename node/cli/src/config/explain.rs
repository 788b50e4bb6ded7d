//! `cygnet config explain`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use cygnet_base::names::FirstNames;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::configuration::{ConfigText, ConfigVersion};
use cygnet_traffic::plan::{ExplainedPolicy, Explanation, Query, explain};

use crate::Session;
use crate::exit::{CommandResult, Exit};

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// The URL that a client requests
    url: String,
    /// Use this cluster file instead of the running configuration; needs no node
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The request's method
    #[arg(long, short = 'X', default_value = "GET")]
    method: String,
    /// A header of the request; can be repeated
    #[arg(long, short = 'H', value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// The client's address
    #[arg(long, value_name = "ADDRESS", default_value = "203.0.113.1")]
    client: IpAddr,
    /// The address that the client connects to, if several have the URL's port
    #[arg(long, value_name = "ADDRESS")]
    to: Option<IpAddr>,
}

pub(super) fn run(args: &ExplainArgs, session: &mut Session<'_>) -> CommandResult {
    let ConfigText { text, file, .. } = match &args.file {
        Some(path) => super::read(path)?,
        None => {
            let running: ConfigVersion = session.client.get("/v1/config")?;
            ConfigText::new(running.text, format!("v{}", running.entry.version))
        }
    };
    let config = cygnet_config::parse_cluster(&text, &file).map_err(ApiError::invalid)?;
    let config =
        super::shared_files::on_this_machine(&config, &args.file.clone().unwrap_or_default(), session);
    let method = args.method.to_ascii_uppercase();
    let query = Query {
        url: &args.url,
        method: &method,
        headers: &args.header,
        client: args.client,
        address: args.to,
    };
    let mut found =
        explain(&config, &query).map_err(|(what, remedy)| ApiError::new(ErrorCode::Error, what, remedy))?;
    if cygnet_config::lacks_secrets(&text) {
        found.notes.push(
            "header values are hidden from readers, so conditions on them do not match here".to_owned(),
        );
    }
    if !session.screen.write_if_json(&found)? {
        session
            .screen
            .line(&format!("{method} {} from {} to {}, by {file}", args.url, args.client, found.listen))?;
        for (label, text) in rows(found) {
            session.screen.line(&format!("  {label:<17}{text}"))?;
        }
    }
    Ok(Exit::Ok)
}

fn rows(found: Explanation) -> Vec<(&'static str, String)> {
    let mut rows =
        Vec::from_iter(found.client.map(|client| ("client", format!("{client}, behind a trusted proxy"))));
    rows.push(("site", found.site.unwrap_or_else(|| "none".to_owned())));
    rows.push(match found.rule.zip(found.rule_text) {
        Some((number, text)) => ("rule", format!("{number}: {text}")),
        None => ("rule", "none".to_owned()),
    });
    let restrictions = found.restrictions.into_iter().map(|rule| ("also rule", rule));
    let policies = found.policies.into_iter().map(|policy| ("policy", policy));
    for (label, ExplainedPolicy { number, text, file }) in restrictions.chain(policies) {
        let condition = file.map(|file| format!("; only if {file} is sent")).unwrap_or_default();
        rows.push((label, format!("{number}: {text}{condition}")));
    }
    rows.extend(
        found.auth.into_iter().map(|request| ("login", format!("{request}; the rest follows a 2xx"))),
    );
    rows.extend(found.files.into_iter().map(|file| {
        (if found.scripts.contains(&file) { "script" } else { "file" }, format!("{file}, if it exists"))
    }));
    rows.extend(found.buffer.then(|| ("buffer", "the whole body, before a server is selected".to_owned())));
    rows.extend(found.status.map(|status| match found.reason {
        Some(reason) => ("response", format!("{status}: {reason}")),
        None => ("response", status.to_string()),
    }));
    rows.extend(
        found.service.map(|service| ("forwarded to", format!("{service}: {}", FirstNames(&found.servers)))),
    );
    rows.extend(match (found.script, found.path_info) {
        (Some(script), Some(path)) => Some(("as", format!("FastCGI for {script}, with PATH_INFO {path}"))),
        (Some(script), None) => Some(("as", format!("FastCGI for {script}"))),
        (None, _) => found.target.map(|target| ("as", target)),
    });
    let compression = found.compress.map(|is_accepted| match is_accepted {
        true => "gzip, if the response's type and size fit".to_owned(),
        false => "only with Accept-Encoding: gzip".to_owned(),
    });
    let lists = [
        ("request header", found.request_headers),
        ("response header", found.response_headers),
        ("compression", Vec::from_iter(compression)),
        ("note", found.notes),
    ];
    for (label, lines) in lists {
        rows.extend(lines.into_iter().map(|line| (label, line)));
    }
    rows
}
