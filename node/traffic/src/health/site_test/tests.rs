use cygnet_config::parse_cluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::SiteTestResult::{Doubtful, Passed, Skipped};
use super::*;
use crate::clients::ClientTable;
use crate::plan::{Admin, Registry, SourceAddress};

fn site(names: &str, lines: &str) -> Arc<ServicePlan> {
    let text = format!("[[site]]\nnames = [{names}]\nlisten = ['192.0.2.100:80']\ntls = false\n{lines}");
    let cluster = parse_cluster(&text, "c").unwrap();
    let source = |_: &_, _: &_| Ok(SourceAddress::Kernel);
    let plan = Registry::new(1).plan(&cluster, &ClientTable::new(1), &|_, _| Admin::Ready, &source);
    Arc::clone(plan.services.iter().find(|service| service.settings.site.is_some()).unwrap())
}

async fn test(lines: &str) -> SiteTestResult {
    let site = site("'shop.test'", lines);
    send(&site, &TestRequest::of(&site).unwrap(), Time::ZERO).await
}

/// Starts a server that responds with `status`. Returns its address, and the heads that it gets.
async fn server(status: u16) -> (SocketAddr, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, heads) = mpsc::channel(8);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let _ = sender.try_send(String::from_utf8(head).unwrap());
            let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (address, heads)
}

#[test]
fn the_request_comes_from_the_configuration() {
    for (names, test, expected) in [
        ("'*.shop.test', 'shop.test'", "", Some((Some("shop.test"), "/"))),
        ("'*'", "", Some((Some("192.0.2.100"), "/"))),
        ("'2001:db8::1'", "", Some((Some("[2001:db8::1]"), "/"))),
        ("'*.shop.test'", "", Some((None, "/"))),
        ("'shop.test'", "http.test = '/health?all'", Some((Some("shop.test"), "/health?all"))),
        ("'*.shop.test'", "http.test = 'WWW.shop.test/up'", Some((Some("www.shop.test"), "/up"))),
        ("'shop.test'", "http.test = false", None),
    ] {
        let request = TestRequest::of(&site(names, &format!("servers = ['10.1.0.1:80']\n{test}")));
        assert_eq!(request.as_ref().map(|it| (it.host.as_deref(), &*it.path)), expected, "{names} {test}");
    }
}

#[test]
fn a_value_that_is_no_page_is_refused_with_a_remedy() {
    for value in ["true", "''", "'health'", "'https://shop.test/'", "'/a b'", "\"/a\\r\\nX: 1\""] {
        let text =
            format!("[[site]]\nnames = ['shop.test']\nservers = ['192.0.2.1:80']\nhttp.test = {value}");
        let error = format!("{:?}", parse_cluster(&text, "c").unwrap_err());
        assert!(error.contains("write a path such as"), "{value}: {error}");
    }
}

#[test]
fn people_see_only_the_first_segment_of_the_path() {
    for (path, label) in
        [("/", "GET /"), ("/up", "GET /up"), ("/up/s3cret", "GET /up/…"), ("/?key=1", "GET /?…")]
    {
        assert_eq!(TestRequest { host: None, path: path.to_owned(), is_configured: true }.label(), label);
    }
}

#[tokio::test]
async fn the_server_gets_the_request_by_the_rules_and_under_the_identity_of_the_test() {
    let (address, mut heads) = server(200).await;
    let result =
        test(&format!("servers = ['{address}']\nrule = [{{ path = '/', rewrite = '/app/' }}]")).await;
    assert_eq!(result, Passed("status 200".into()));
    let head = heads.recv().await.unwrap().to_lowercase();
    for part in
        ["get /app/ ", "\nhost: shop.test", "user-agent: cygnet-check", "x-forwarded-for: 198.19.255.254"]
    {
        assert_eq!(head.matches(part).count(), 1, "{part} in {head}");
    }
}

#[tokio::test]
async fn the_best_server_decides() {
    for (statuses, expected) in [
        ([500, 401], Passed("status 401".into())),
        ([500, 404], Doubtful("status 404".into())),
        ([502, 502], SiteTestResult::Failed("status 502".into())),
    ] {
        let (first, second) = (server(statuses[0]).await.0, server(statuses[1]).await.0);
        assert_eq!(test(&format!("servers = ['{first}', '{second}']")).await, expected);
    }
}

#[tokio::test]
async fn the_test_passes_no_restriction() {
    let (address, mut heads) = server(200).await;
    let abuse = format!("clients = '192.0.2.0/24'\nabuse = {{ name = 'a', address = '{address}' }}");
    for restriction in ["policy = [{ allow_clients = '192.0.2.0/24' }]", "clients = '192.0.2.0/24'", &abuse] {
        let result = test(&format!("servers = ['{address}']\n{restriction}")).await;
        assert!(matches!(&result, Skipped(why) if why.contains("198.19.255.254")), "{result:?}");
    }
    assert!(heads.try_recv().is_err());
    let listed = format!("servers = ['{address}']\npolicy = [{{ allow_clients = '198.19.255.254' }}]");
    assert!(matches!(test(&listed).await, Passed(_)));
}

#[tokio::test]
async fn behind_a_login_only_the_login_service_is_tested() {
    let (app, mut heads) = server(200).await;
    for (status, passes) in [(403, true), (500, false)] {
        let (login, _) = server(status).await;
        let lines = format!(
            "servers = ['{app}']\nhttp.auth = {{ service = 'sso', path = '/' }}\n\
             [[service]]\nname = 'sso'\nhttp.balance = 'request'\nservers = ['{login}']"
        );
        assert_eq!(matches!(test(&lines).await, Passed(_)), passes);
    }
    assert!(heads.try_recv().is_err());
}

#[tokio::test]
async fn a_site_of_files_needs_its_index() {
    let root = tempfile::tempdir().unwrap();
    let lines = format!("rule = [{{ files = '{}', fallback = '/index.html' }}]", root.path().display());
    assert_eq!(test(&lines).await, Doubtful("status 404".into()));
    std::fs::write(root.path().join("index.html"), "app").unwrap();
    assert_eq!(test(&lines).await, Passed("status 200".into()));
}

#[test]
fn lists_policies_and_rules_shut_clients_out_but_a_restricted_folder_does_not() {
    for (lines, expected) in [
        ("clients = '10.0.0.0/8'", true),
        ("policy = [{ allow_clients = '10.0.0.0/8' }]", true),
        ("rule = [{ clients = '192.0.2.0/24', respond = 403 }]", true),
        ("policy = [{ allow_clients = '192.0.2.0/24' }]", false),
        ("policy = [{ path = '/admin', allow_clients = '10.0.0.0/8' }]", false),
    ] {
        let site = site("'shop.test'", &format!("servers = ['10.1.0.1:80']\n{lines}"));
        assert_eq!(shuts_out(&site, [192, 0, 2, 7].into(), false), expected, "{lines}");
    }
}
