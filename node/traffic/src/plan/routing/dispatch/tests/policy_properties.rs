//! Routes and policies are independent, whatever their combination.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::*;

/// No route hides another, so the parser accepts them in any order.
const ROUTES: &[&str] = &[
    "path = '/api', service = 'api'",
    "path = '/en', rewrite = '/'",
    "path_regex = '^/de/(.*)', rewrite = '/{1}', service = 'api'",
    "path_is = '/x', rewrite = '/admin/x'",
    "path = '/admin/x', basic_auth = false, auth = false, max_body = '1GB'",
    "path = '/static', files = '/srv'",
    "path = '/inner', files = '/srv/admin'",
    "path_ends = '.js', files = '/srv', fallback = '/admin/index.html'",
    "path = '/admin/en', redirect = '/en{rest}'",
    "method = 'PUT', request_headers.A = 'b'",
];
const CONDITIONS: &[&str] =
    &["path = '/api'", "path = '/admin'", "path_ends = '.js'", "method = 'PUT'", "unless.path = '/en'"];
/// The requests of these tests pass all of them.
const PASSED: &[&str] = &[
    "allow_clients = '198.51.100.0/24'",
    "request_rate = '9999/1s'",
    "max_body = 100",
    "request_headers.A = 'c'",
    "response_headers.B = 'd'",
];
/// Restrictions that they fail, with the outcome.
const FAILED: &[(&str, &str)] = &[
    ("deny = true", "403"),
    ("allow_clients = 'office'", "403"),
    ("basic_auth = '/missing'", "503"),
    ("auth = { service = 'api', path = '/' }", "auth api"),
];
const SEGMENTS: &[&str] =
    &["admin", "Admin", "%61dmin", "admin;a", "api", "en", "de", "static", "inner", "x", "a.js", ""];

fn routes() -> impl Strategy<Value = Vec<&'static str>> {
    subsequence(ROUTES, 0..=ROUTES.len()).prop_shuffle()
}

fn requests() -> impl Strategy<Value = Vec<(&'static str, String)>> {
    let path = vec(select(SEGMENTS), 1..4).prop_map(|segments| format!("/{}", segments.join("/")));
    vec((select(vec!["GET", "GET", "PUT"]), path), 60)
}

/// The last route gives each file below `/srv` its own path.
fn node_with(routes: &[&str], policies: &[String]) -> Node {
    let routes = routes.iter().chain(&["method = 'HEAD', files = '/srv'"]);
    let routes: Vec<_> = routes.map(|keys| format!("{{ {keys} }}")).collect();
    Node::new(&site(&format!("rule = [{}]\npolicy = [{}]", routes.join(", "), policies.join(", "))))
}

fn is_admin(path: &str) -> bool {
    let path = path.to_lowercase().replace("%61", "a").replace(";a", "");
    path.split('/').find(|segment| !segment.is_empty()) == Some("admin")
}

/// The paths that a request gets from a server, or may get from `/srv`, without a further decision.
fn reached(node: &Node, method: &str, path: &str) -> Vec<String> {
    node.decide(&format!("{method} {path}"), |decision| match decision.action {
        Action::Forward(forward) => vec![forward.target.map_or(path, utf8).to_owned()],
        Action::Serve(file, _) => {
            let candidates = file.wanted.candidates.iter().map(|candidate| &candidate.path);
            let sent = candidates.filter(|name| file.permitted.as_ref().is_none_or(|all| all.contains(name)));
            // In the name of a file, `;` begins no parameter.
            sent.map(|name| file.root.join(name).display().to_string().replace("/srv", "").replace(';', "_"))
                .collect()
        }
        _ => Vec::new(),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn adding_a_policy_never_changes_a_route(
        routes in routes(),
        passed in vec((select(CONDITIONS), select(PASSED)), 1..4),
        (condition, (restriction, refusal)) in (select(CONDITIONS), select(FAILED)),
        requests in requests(),
    ) {
        let mut policies: Vec<_> = passed.iter().map(|(when, keys)| format!("{{ {when}, {keys} }}")).collect();
        let bare = node_with(&routes, &[]);
        let lenient = node_with(&routes, &policies);
        policies.push(format!("{{ {condition}, {restriction} }}"));
        let strict = node_with(&routes, &policies);
        for (method, path) in requests {
            let request = format!("{method} {path}");
            let expected = bare.outcome(&request);
            prop_assert_eq!(&lenient.outcome(&request), &expected, "{}", request);
            let outcome = strict.outcome(&request);
            prop_assert!(outcome == expected || outcome == refusal, "{}: {}", request, outcome);
            let [before, after] = [&bare, &strict].map(|node| node.decide(&request, |it| it.matched.rule));
            prop_assert_eq!(before, after, "{}", request);
        }
    }

    #[test]
    fn adding_or_reordering_routes_never_opens_what_a_policy_restricts(
        routes in routes(),
        (restriction, refusal) in select(FAILED),
        requests in requests(),
    ) {
        let node = node_with(&routes, &[format!("{{ path = '/admin', {restriction} }}")]);
        for (method, path) in requests {
            let outcome = node.outcome(&format!("{method} {path}"));
            prop_assert!(!is_admin(&path) || outcome == refusal || outcome == "400", "{}: {}", path, outcome);
            for inner in reached(&node, method, &path) {
                prop_assert!(!is_admin(&inner), "{} {} reaches {}", method, path, inner);
            }
        }
    }
}
