//! Finding the files in a copy of a machine.

use std::fs;

use crate::{Error, Sources, discover};

fn machine(files: &[(&str, &str)]) -> Result<(Sources, Vec<String>), Error> {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let mut sources = Sources::new(root.path());
    discover(&mut sources).map(|warnings| (sources, warnings))
}

fn names(sources: &Sources) -> Vec<&str> {
    sources.files().map(|file| &*file.name).collect()
}

#[test]
fn running_programs_name_their_files_and_hide_the_samples_of_others() {
    let (sources, warnings) = machine(&[
        ("proc/7/cmdline", "/usr/sbin/haproxy\0-Ws\0-f\0/srv/main.cfg\0-f\0/srv/conf.d\0"),
        ("proc/7/environ", "PORT=80\0"),
        ("proc/10/cmdline", "haproxy\0-f\0/srv/other.cfg\0"),
        ("proc/8/cmdline", "keepalived\0--use-file=/srv/vrrp.conf\0"),
        ("srv/main.cfg", "global"),
        ("srv/conf.d/b.cfg", "backend b"),
        ("srv/conf.d/a.cfg", "backend a"),
        ("srv/conf.d/a.cfg.old", "backend a"),
        ("srv/vrrp.conf", ""),
        ("etc/nginx/nginx.conf", "events {}"),
        (
            "var/lib/dpkg/status",
            "Package: haproxy-doc\nVersion: 1.0\n\nPackage: haproxy\nVersion: 2.6.12-1\n",
        ),
    ])
    .unwrap();
    assert_eq!(
        names(&sources),
        ["/srv/main.cfg", "/srv/conf.d/a.cfg", "/srv/conf.d/b.cfg", "/srv/vrrp.conf"]
    );
    assert_eq!((&*sources.environment["PORT"], sources.haproxy_version), ("80", Some((2, 6))));
    assert!(warnings[0].contains("/srv/other.cfg"));
}

#[test]
fn stopped_programs_are_found_by_their_units_and_usual_paths() {
    let unit = "[Service]\nEnvironmentFile=-/etc/default/haproxy\nEnvironment=\"CONFIG=/etc/haproxy/haproxy.cfg\" A=1\n\
                ExecStart=/usr/sbin/haproxy -Ws -f $CONFIG $EXTRAOPTS\n";
    let (sources, _) = machine(&[
        ("lib/systemd/system/haproxy.service", unit),
        ("etc/systemd/system/haproxy.service.d/local.conf", "[Service]\nEnvironment=A=2\n"),
        ("etc/default/haproxy", "#CONFIG=/no\nEXTRAOPTS=\"-f /srv/more.cfg\"\n"),
        ("etc/haproxy/haproxy.cfg", "global"),
        ("srv/more.cfg", "backend b"),
        ("etc/keepalived/keepalived.conf", ""),
    ])
    .unwrap();
    assert_eq!(
        names(&sources),
        ["/etc/haproxy/haproxy.cfg", "/srv/more.cfg", "/etc/keepalived/keepalived.conf"]
    );
    assert_eq!(sources.environment["A"], "2");
}

#[test]
fn the_titles_of_nginx_and_the_arguments_of_ucarp_are_read() {
    let (sources, _) = machine(&[
        ("proc/5/cmdline", "nginx: worker process\0"),
        ("proc/6/cmdline", "nginx: master process /usr/sbin/nginx -c /srv/nginx.conf\0"),
        ("proc/7/cmdline", "ucarp\0-p\0it's\0"),
        ("srv/nginx.conf", "events {}"),
    ])
    .unwrap();
    assert_eq!(names(&sources), ["/srv/nginx.conf", "ucarp's command line"]);
    assert_eq!(crate::syntax::shell::words(&sources.ucarp[0].text), ["ucarp", "-p", "it's"]);
}

#[test]
fn a_machine_without_files_is_an_error() {
    let unused =
        ("lib/systemd/system/haproxy.service", "ExecStart=/usr/sbin/haproxy -f /etc/haproxy/haproxy.cfg");
    assert!(machine(&[unused]).unwrap_err().what.starts_with("found no files"));
}
