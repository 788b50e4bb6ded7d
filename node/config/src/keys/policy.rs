//! The keys of `[[service.policy]]` and `[[site.policy]]`, beyond the conditions of rules.

use std::time::Duration;

use toml::de::DeValue;

use super::check::statuses;
use super::rule::{EXCEPTIONS, exceptions};
use super::{Mask, Shape, edits, forward_auth, keys, put};
use crate::keys::{CONDITIONS, Key};
use crate::model::{Conditions, Policy};
use crate::text::problem::Fault;
use crate::values::http_values::{LIST_ENTRIES_MAX, list};
use crate::values::{boolean, duration, http_values as http, name, request_rate};

pub(crate) const POLICY: &[Key<Policy>] = keys! {
    /// Exempts the requests that meet these conditions from the policy.
    /// Values: as for `service.rule.unless`.
    ///
    ///     unless = { path = "/health" }
    unless = exceptions, mask: Some(Mask::Exceptions), shape: Some(EXCEPTIONS);

    /// Exempts these clients from the policy.
    /// Values: as for `service.rule.clients`.
    ///
    ///     unless_clients = "10.0.0.0/8"
    unless_clients = http::clients, shape: Some(Shape::TEXTS);

    /// Compares paths without regard to the case of ASCII letters.
    /// Values: `true` or `false`.
    ///
    /// A policy that can refuse a request always does so, except in `unless`.
    ///
    ///     ignore_case = true
    ignore_case = boolean;

    /// Refuses the request with status 403.
    /// Values: `true` or `false`.
    ///
    ///     deny = true
    deny = deny;

    /// Refuses all other clients with status 403.
    /// Values: addresses, networks, names of access lists, `"shared:PATH"` or `"file:/PATH"`.
    ///
    ///     allow_clients = ["10.0.0.0/8", "fd00::/8"]
    allow_clients = http::clients;

    /// Requires a user and password from this file.
    /// Values: `"shared:PATH"` or an absolute path, as for `service.http.basic_auth`.
    ///
    /// A request has one password, which must be valid in every file that applies.
    ///
    ///     basic_auth = "/etc/cygnet/admins.htpasswd"
    basic_auth = |v| http::file(not_false(v)?);

    /// Lets another service decide whether the request may pass.
    /// Values: a table with `service` and `path`, as for `service.http.auth`.
    ///
    ///     auth = { service = "api", path = "/auth" }
    auth = |v| forward_auth::of_service(not_false(v)?), shape: Some(forward_auth::SHAPE);

    /// Limits the rate of each client's requests that match this policy.
    /// Values: as for `service.http.request_rate`.
    ///
    ///     request_rate = "5/1m"
    request_rate = request_rate;

    /// Limits the rate of the requests that match this policy, from all clients together.
    /// Values: as for `service.http.request_rate`.
    ///
    ///     total_rate = "200/1s"
    total_rate = request_rate;

    /// Counts the requests of all policies with this counter together, also across sites.
    /// Values: a name.
    ///
    /// These policies need the same `request_rate` or `total_rate`, and either all or none have `max_delay`.
    /// A request that matches several of them counts once.
    ///
    ///     request_rate = "5/1m"
    ///     rate_counter = "logins"
    rate_counter = name, default: Some("a counter of its own");

    /// Delays the requests beyond `request_rate` or `total_rate` by up to this time.
    /// Values: 100 ms to 1 min.
    ///
    /// With `"10/1s"`, ten requests pass at once, and then one every 100 ms. A request that would wait longer gets `rate_status`.
    ///
    ///     request_rate = "10/1s"
    ///     max_delay = "5s"
    max_delay = |v| duration(v, Duration::from_millis(100)..=Duration::from_secs(60)),
        default: Some("`rate_status` at once");

    /// Limits the size of the request's body, instead of `http.max_body`.
    /// Values: as for `service.http.max_body`.
    ///
    /// A smaller limit of another policy, of the rule, or of the service that the rule names still applies.
    ///
    ///     max_body = "2GiB"
    max_body = http::size, shape: Some(Shape::TEXT_OR_INTEGER);

    /// Changes request headers, after the service, the rule and earlier policies.
    /// Values: as for `service.http.request_headers`, but not `Host`.
    ///
    ///     request_headers = { Cookie = false }
    request_headers, read: Some(|policy, v| put(&mut policy.request_headers, v, edits::of_request)),
        show: |policy| edits::show(&policy.request_headers), mask: Some(Mask::TableValues),
        shape: Some(edits::SHAPE);

    /// Changes response headers, after the service, the rule and earlier policies.
    /// Values: as for `service.http.request_headers`.
    ///
    ///     response_headers = { "Cache-Control" = "no-store" }
    response_headers, read: Some(|policy, v| put(&mut policy.response_headers, v, edits::of_response)),
        show: |policy| edits::show(&policy.response_headers), shape: Some(edits::SHAPE);

    /// Limits `response_headers` to the responses with these statuses.
    /// Values: codes from 200 to 599, and ranges of them.
    ///
    ///     response_status = "200-299,304"
    response_status, read: Some(|policy, v| put(&mut policy.response_status, v, statuses)),
        show: |policy| policy.response_status.as_ref().map(|all| all.to_string().into()),
        default: Some("all"), shape: Some(Shape::OneOrList(&Shape::TEXT_OR_INTEGER));

    /// Limits `response_headers` to the responses with these media types.
    /// Values: media types without parameters, in which `*` matches any text.
    ///
    ///     response_type = ["text/css", "image/*"]
    response_type = |v| list(v, LIST_ENTRIES_MAX, |one| http::media_range(one, "write \"text/html\" or \"image/*\"")),
        default: Some("all");

    /// Limits `response_headers` to the responses with this static file, whichever path has led to it.
    /// Values: an absolute path that begins with the directory of a rule's `files`.
    ///
    ///     response_file = "/srv/www/index.html"
    response_file = http::directory, default: Some("all");
};

/// In nginx, `deny` takes addresses.
fn deny(value: &DeValue<'_>) -> Result<bool, Fault> {
    boolean(value)
        .map_err(|fault| Fault::new(fault.what, "write deny = true, and any addresses in `clients`"))
}

fn not_false<'v, 'd>(value: &'v DeValue<'d>) -> Result<&'v DeValue<'d>, Fault> {
    if value.as_bool() == Some(false) {
        let remedy = "require the login in a policy that has these conditions in `unless`";
        return Err(Fault::new("a policy cannot waive a login", remedy));
    }
    Ok(value)
}

/// Prints a policy in one line, for a remedy. Secrets are hidden, because the status shows remedies.
#[must_use]
pub fn policy_line(policy: &Policy) -> String {
    let pairs = [masked_pairs(CONDITIONS, &policy.when), masked_pairs(POLICY, policy)].concat();
    format!("policy = [{{ {} }}]", pairs.join(", "))
}

/// Prints conditions as an inline table, without their secrets.
#[must_use]
pub fn conditions_line(conditions: &Conditions) -> String {
    format!("{{ {} }}", masked_pairs(CONDITIONS, conditions).join(", "))
}

fn masked_pairs<M: Default>(keys: &[Key<M>], model: &M) -> Vec<String> {
    let default = M::default();
    let mut pairs = Vec::new();
    for key in keys.iter().filter(|key| (key.show)(model) != (key.show)(&default)) {
        let Some(mut value) = (key.show)(model) else { continue };
        if let Some(mask) = key.mask {
            value = mask.value(0, &value);
        }
        let shortest = match value.as_array().map(Vec::as_slice) {
            Some([only]) => only,
            _ => &value,
        };
        pairs.push(format!("{} = {shortest}", key.name));
    }
    pairs
}
