//! Many users whose passwords are not known yet.

use cygnet_config::parse_cluster;

use super::fail2ban::basic;
use super::*;

/// bcrypt of `secret`, at a cost with which the thread is slower than the clients.
pub(super) const HASH: &str = "$2y$06$qGxFw33yDpVa.WKdwmldGeH2NPSCn73YNqir00OLg2YunqWsdd7ni";

#[test]
fn more_users_than_the_queue_holds_all_get_in() {
    let (mut stand, []) = balancer();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    let users: Vec<String> = (0..150).map(|number| format!("user{number}")).collect();
    std::fs::write(&file, users.iter().map(|user| [user, ":", HASH, "\n"].concat()).collect::<String>())
        .unwrap();
    let text = format!(
        "[[site]]\nnames = ['h']\nlisten = ['{}']\ntls = false\nhttp.basic_auth = {file:?}\nrule = [{{ respond = 200 }}]",
        stand.listen
    );
    stand.config = parse_cluster(&text, "cluster.toml").unwrap();
    stand.apply();
    let request = |user: &String| {
        stand.client(&format!("GET / HTTP/1.1\r\nHost: h\r\n{}\r\n\r\n", basic(user, "secret")))
    };
    let clients: Vec<_> = users.iter().map(request).collect();
    for mut client in clients {
        assert_eq!(client.message().status(), 200);
    }
}
