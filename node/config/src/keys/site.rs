//! The keys of `[[site]]`, beyond those of `[[service]]`.

use std::collections::HashSet;

use toml::de::DeValue;

use super::{InDiff, Key, Shape, Show, keys};
use crate::limits::SITE_NAMES_MAX;
use crate::model::Site;
use crate::text::problem::Fault;
use crate::values::host_values::host;
use crate::values::http_values::list_within;
use crate::values::text_of;

/// The keys of `[[service]]` that a site does not have.
pub(crate) const NOT_IN_SITES: [&str; 8] =
    ["transport", "forward", "direct_return", "dsr", "route", "dummy", "idlers", "primaries"];

pub(crate) const SITE: &[Key<Site>] = keys! {
    /// The host names whose requests go to this site.
    /// Values: a list of 1 to 1000 host names, IP addresses or patterns; at most 25 with a certificate by ACME.
    ///
    /// `*.example.org` matches exactly one label, and `**.example.org` and `mail.*` one or more. `*` makes this the default site.
    /// Among the sites of an address, an exact name wins, then the longest suffix, the longest prefix, and `*`. A request for a host
    /// that none of them has gets status 421.
    ///
    ///     names = ["www.example.org", "example.org"]
    names = names, required: Some("[\"www.example.org\"]"), in_diff: InDiff::Always;

    /// The name of the site in commands, events, logs and metrics.
    /// Values: a name that no service or other site has.
    ///
    ///     name = "shop"
    name, default: Some("the first of `names`, with `_` for `*`; `default` for `*` alone");

    /// The addresses on which the site accepts clients.
    /// Values: as for `service.listen`, without ranges.
    ///
    /// Sites can share an address, if all or none of them use TLS there. A site and a service cannot.
    ///
    ///     listen = ["192.0.2.100:8443"]
    listen, default: Some("port 443 of each virtual address, or of `0.0.0.0` and `[::]` if there is none; port 80 with `tls = false`");

    /// Makes a site without `listen` accept clients on all addresses of a node, and not only on the virtual ones.
    /// Values: `true` or `false`.
    ///
    /// `cygnet cluster grow` sets it for all sites, so that the machine's own address serves until DNS has changed.
    ///
    ///     all_addresses = true
    all_addresses = crate::values::boolean, default: Some("`false`"), inheritable: true, in_diff: InDiff::Never;

    /// The addresses on which requests without TLS are redirected to the site.
    /// Values: as for `site.listen`; `[]` for none.
    ///
    ///     redirect_listen = []
    redirect_listen, show: |site| site.redirect_listen.show(),
        default: Some("port 80 of each address in `listen` that has port 443");

    /// The site's certificate and TLS settings.
    /// Values: a table with the keys of `[service.tls]` except `names`; `true` for the default; `false` for plain HTTP; or `"refuse"` to refuse handshakes for the site's names.
    ///
    /// On a shared port, the server name (SNI) selects these settings. A client that sends none, or one that no site has, gets those of
    /// the site that is named by an IP address, or else of the default site, or else of the first site.
    ///
    /// Names that no public CA issues, such as `localhost`, get a certificate from the cluster's own CA, unless
    /// `[[acme]]` names a private one.
    ///
    ///     tls = { certificate = "/etc/cygnet/shop.pem" }
    tls, default: Some("a certificate for `names` by ACME (docs/web/acme.md)"),
        show: |site| site.refuses_tls.then(|| REFUSE.into()),
        shape: Some(Shape::AnyOf(&[Shape::Table("site.tls"), Shape::Boolean, Shape::Keyword(|| vec![REFUSE])]));
};

fn names(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let limit =
        (SITE_NAMES_MAX, "use a pattern such as \"*.example.org\", or divide the names among several sites");
    let names = list_within(value, limit, |name| host(&text_of(name, 1024, "\"www.example.org\"")?))?;
    let mut seen = HashSet::new();
    match names.iter().find(|name| !seen.insert(*name)) {
        Some(name) => Err(Fault::new(format!("{name} is listed twice"), "remove one of the two")),
        None => Ok(names),
    }
}

/// The value of `tls` with which a site refuses handshakes.
pub(crate) const REFUSE: &str = "refuse";
