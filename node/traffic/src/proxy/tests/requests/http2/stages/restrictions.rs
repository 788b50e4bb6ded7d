//! No request gets a byte of a file that a rule or a policy restricts.

use std::fs;
use std::os::unix::fs::symlink;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select, subsequence};
use proptest::test_runner::RngSeed;

use super::*;

/// Each has its own name as its content. The copies come after their originals, so that they are not older.
const FILES: &[&str] = &[
    "admin/a.txt",
    "admin/a.txt.gz",
    "admin/index.html",
    "admin/run.php",
    "docs/index.html",
    "open/a.txt",
    "open/b.txt",
    "open/old.bak",
    "plan.html",
    "plan.html.gz",
];
const LINKS: &[(&str, &str)] = &[
    ("current", "v1"),
    ("v1/link", "admin"),
    ("v1/open/b.txt.gz", "../plan.html.gz"),
    ("v1/open/l.txt", "../admin/a.txt"),
    ("v1/open/index.html", "../docs/index.html"),
    ("v1/open/new.txt", "old.bak"),
    ("side/admin", "../v1/admin"),
    ("side/plan.html", "../current/plan.html"),
];
/// Conditions, with the files that they cover under the last rule.
const COVERED: &[(&str, &[&str])] = &[
    ("path = '/admin'", &["admin/"]),
    ("path_regex = '^/admin/'", &["admin/"]),
    ("path_is = ['/docs/index.html', '/admin/run.php']", &["docs/index.html", "admin/run.php"]),
    ("path_is = '/docs/'", &["docs/index.html"]),
    ("path_is = '/plan'", &["plan.html"]),
    ("path_is = '/plan.html.gz'", &["plan.html.gz"]),
    ("path_ends = '.bak'", &["old.bak"]),
];
/// The list, and keys that refuse the test's client.
const DEMANDS: &[(&str, &str)] = &[
    ("rule", "respond = 404"),
    ("rule", "unless_clients = '10.0.0.0/8', respond = 403"),
    ("rule", "basic_auth = '@/users', files = '@/side/empty'"),
    ("policy", "deny = true"),
    ("policy", "basic_auth = '@/users'"),
];
/// None is an exception to a restriction, or hides another rule.
const ROUTES: &[&str] = &[
    "path = '/en', files = '@/current'",
    "path = '/real', files = '@/v1'",
    "path = '/up', files = '@/side/../v1'",
    "path = '/inner', files = '@/v1/admin'",
    "path = '/linked', files = '@/current/link'",
    "path = '/top', files = '@'",
    "path = '/side', files = '@/side', link_targets = '@/v1'",
    "path = '/moved', rewrite = '/admin', files = '@/v1'",
    "path_regex = '^/v[0-9]/(.*)', rewrite = '/{1}', files = '@/v1'",
    "path = '/app', files = '@/current', fallback = '/docs/index.html'",
    "path = '/fixed', files = '@/v1', try_files = ['{path}.txt', '/plan.html']",
    "path_ends = '.txt', files = '@/v1'",
    "header.X-Beta = '1', files = '@/current'",
];
const PREFIXES: &str = " /en /real /up /inner /linked /top/v1 /top/current /side /moved /v2 /app /fixed";
const NAMES: &str = "/ /a.txt /a /run.php/x /admin /admin/ /admin/a.txt /admin/a.txt.gz /admin/run.php /admin/run.php/x \
    /link/ /link/a.txt /link/run.php /docs/ /docs/index /docs/index.html /plan /plan.html /plan.html.gz /open/ /open/a.txt \
    /open/b.txt /open/b.txt.gz /open/l.txt /open/new.txt /open/old.bak /missing";
/// A text of the path, and what takes its place.
const SPELLINGS: &[(&str, &str)] = &[
    ("/", "//"),
    ("/", "/./"),
    ("/", "/%2e/"),
    ("/", "/x/../"),
    ("/", "%2F"),
    ("/", "\\"),
    ("/", ";x/"),
    ("a", "%61"),
    ("a", "A"),
    (".", "%2E"),
];

fn tree() -> tempfile::TempDir {
    let top = tempfile::tempdir().unwrap();
    for name in FILES {
        let file = top.path().join("v1").join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, name).unwrap();
    }
    fs::create_dir_all(top.path().join("side/empty")).unwrap();
    for (link, target) in LINKS {
        symlink(target, top.path().join(link)).unwrap();
    }
    fs::write(
        top.path().join("users"),
        "anna:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n",
    )
    .unwrap();
    top
}

fn site_in(top: &tempfile::TempDir, keys: &str) -> Pair {
    Pair::new(&keys.replace('@', top.path().to_str().unwrap()), false, false)
}

fn get(pair: &Pair, path: &str, headers: &str) -> Message {
    response(&mut pair.request(&head(&format!("GET {path}"), headers)))
}

fn paths() -> impl Strategy<Value = String> {
    let words = |text: &'static str| select(text.split(' ').collect::<Vec<_>>());
    let spellings = vec((select(SPELLINGS), any::<Index>()), 0..2);
    (words(PREFIXES), words(NAMES), spellings).prop_map(|(prefix, name, spellings)| {
        let mut path = format!("{prefix}{name}").split_off(1);
        for ((text, spelling), index) in spellings {
            let places: Vec<usize> = path.match_indices(text).map(|(at, _)| at).collect();
            if !places.is_empty() {
                let at = *index.get(&places);
                path.replace_range(at..at + text.len(), spelling);
            }
        }
        format!("/{path}")
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(117), failure_persistence: None, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn no_request_gets_a_byte_of_a_covered_file(
        routes in subsequence(ROUTES, ROUTES.len() / 2..=ROUTES.len()).prop_shuffle(),
        covered in subsequence(&COVERED[1..], 0..3),
        first in select(COVERED),
        demands in vec((select(DEMANDS), any::<Index>()), 3),
        root in select(vec!["current", "v1", "side/../current"]),
        requests in vec((paths(), select(vec!["", "Accept-Encoding: gzip", "X-Beta: 1|Accept: text/html"])), 120),
    ) {
        let restrictions = if covered.contains(&first) { covered } else { [vec![first], covered].concat() };
        let is_covered = |text: &str| restrictions.iter().flat_map(|(_, files)| *files).any(|file| text.contains(file));
        // The server never responds, so a script that runs fails its request.
        let script = if is_covered("admin/run.php") { "**.php" } else { "/none.php" };
        let serving = |keys: &str| format!("{{ {keys}, precompressed = 'gzip', scripts = '{script}' }}");
        let mut rules: Vec<String> = routes.iter().map(|keys| serving(keys)).collect();
        let mut policies = vec!["{ path = '/unused', response_headers.A = 'b' }".to_owned()];
        for ((conditions, _), ((list, demand), place)) in restrictions.iter().zip(demands) {
            let entries = if list == "rule" { &mut rules } else { &mut policies };
            entries.insert(place.index(entries.len() + 1), format!("{{ {conditions}, {demand} }}"));
        }
        rules.push(serving(&format!("files = '@/{root}', try_files = ['{{path}}', '{{path}}.html', '{{path}}/']")));
        let top = tree();
        let pair = site_in(&top, &format!("rule = [{}]\npolicy = [{}]", rules.join(", "), policies.join(", ")));
        for (path, headers) in requests {
            let response = get(&pair, &path, headers);
            prop_assert!(!is_covered(&response.body), "{} with {:?} gets {}", path, headers, response.body);
            prop_assert!(response.status() < 500 && pair.origin.has_no_connection(), "{} runs a script", path);
        }
        for file in FILES.iter().filter(|file| !is_covered(file) && !file.contains(".php")) {
            prop_assert_eq!(get(&pair, &format!("/{file}"), "").body, *file);
        }
    }
}

#[test]
fn a_login_admits_its_users_under_every_path_of_its_files() {
    let top = tree();
    let keys =
        "rule = [{ path = '/staff', files = '@/current/admin', basic_auth = '@/users' }, { files = '@/v1' }]";
    let pair = site_in(&top, keys);
    for path in ["/staff/a.txt", "/admin/a.txt", "/link/a.txt", "/open/l.txt"] {
        expect(&get(&pair, path, "").head, " 401|www-authenticate");
        assert_eq!(get(&pair, path, "Authorization: Basic YW5uYTpzZWNyZXQ=").body, "admin/a.txt");
    }
    // The restriction follows a deployment at once.
    fs::remove_file(top.path().join("current")).unwrap();
    fs::create_dir_all(top.path().join("v2")).unwrap();
    symlink("../v1/docs", top.path().join("v2/admin")).unwrap();
    symlink("v2", top.path().join("current")).unwrap();
    assert_eq!(["/admin/a.txt", "/docs/"].map(|path| get(&pair, path, "").status()), [200, 401]);
}

#[test]
fn the_original_is_sent_in_place_of_a_restricted_copy() {
    let top = tree();
    let keys =
        "rule = [{ path_is = '/plan.html.gz', respond = 403 }, { files = '@/v1', precompressed = 'gzip' }]";
    let pair = site_in(&top, keys);
    for (path, body) in
        [("/plan.html", "plan.html"), ("/open/b.txt", "open/b.txt"), ("/link/a.txt", "admin/a.txt.gz")]
    {
        assert_eq!(get(&pair, path, "Accept-Encoding: gzip").body, body);
    }
}

#[test]
fn an_exception_gets_its_own_files_and_a_catch_all_covers_none() {
    let top = tree();
    let pair = site_in(
        &top,
        "rule = [
            { path = '/app/login', files = '@/v1/docs', fallback = '/index.html' },
            { path = '/app', files = '@/v1/docs', fallback = '/index.html', basic_auth = '@/users' },
            { path_ends = '.html', respond = 404, first_match = true },
            { path = '/en', files = '@/v1', try_files = ['{path}', '{path}.html'] },
            { respond = 404 },
        ]",
    );
    for (path, status) in [
        ("/app/login/form", 200),
        ("/app/users", 401),
        ("/en/docs/index", 401),
        ("/en/plan", 200),
        ("/en/plan.html", 404),
        ("/en/./open/a.txt", 200),
    ] {
        assert_eq!(get(&pair, path, "").status(), status, "{path}");
    }
}

#[test]
fn an_exception_for_files_opens_no_script() {
    let top = tree();
    fs::write(top.path().join("v1/index.php"), "").unwrap();
    let application = "files = '@/v1', scripts = '/index.php', fallback = '/index.php'";
    let unless = "unless = [{ path = ['/open', '/plan.html', '/hook'] }, { path_ends = '.css' }]";
    let login = format!("{unless}, basic_auth = '@/users'");
    for (keys, refusal) in [
        (format!("rule = [{{ {application} }}]\npolicy = [{{ {login} }}]"), 401),
        (format!("rule = [{{ {application}, {login} }}, {{ {application} }}]"), 401),
        (
            format!(
                "rule = [{{ path_regex = '^/(open|plan|hook)', {application} }}, {{ path_ends = '.css', {application} }}, \
                 {{ {application}, basic_auth = '@/users' }}]"
            ),
            401,
        ),
        (
            format!(
                "http.basic_auth = '@/users'\n\
                 rule = [{{ path_regex = '^/(open|plan|hook)|[.]css$', {application}, basic_auth = false }}]"
            ),
            401,
        ),
        (format!("rule = [{{ {unless}, respond = 403 }}, {{ {application} }}]"), 403),
    ] {
        let pair = site_in(&top, &keys);
        assert_eq!(get(&pair, "/open/a.txt", "").body, "open/a.txt");
        for path in [
            "/open/missing?p=1",
            "/open/x/",
            "/open/.git",
            "/plan.html/x",
            "/a.css",
            "/users/1.css",
            "/index.php/a.css",
        ] {
            assert_eq!(get(&pair, path, "").status(), refusal, "{path} with {keys}");
        }
        assert_eq!(response(&mut pair.request(&head("POST /plan.html", ""))).status(), refusal);
        assert!(pair.origin.has_no_connection());
        let _client = pair.request(&head("GET /hook/a?b=1", ""));
        pair.origin.accept();
    }
}
