//! `cygnet reload`, directories of files, and the state of a service.

use std::fs;
use std::net::TcpListener;

use super::user::{Client, User, server};
use super::{Traffic, assert_fails};

/// Serves the directory `sites`, with the site `localhost`.
fn serve_directory() -> User {
    let mut user = User::ordinary();
    assert!(user.run("mkdir sites").ok());
    user.write("sites/www.toml", &user.site(server("www")));
    user.start("cygnet run sites");
    user
}

fn blog(user: &User) -> String {
    user.site(server("blog")).replace("localhost", "blog.test")
}

#[test]
fn a_reload_returns_when_a_new_file_is_served_and_names_what_a_removal_costs() {
    let user = serve_directory();
    let traffic = Traffic::to(user.listen);
    let get_blog = || Client::connect(user.listen).unwrap().get_with("/", "Host: blog.test");
    user.write("sites/blog.toml", &blog(&user));
    let added = user.cygnet("reload");
    assert!(added.ok() && added.out.contains("blog.test") && !added.out.contains("note"), "{added:?}");
    assert_eq!(get_blog().unwrap(), "blog");
    assert!(
        user.cygnet("reload").out.contains("no difference from v2") && user.cygnet("config diff sites").ok()
    );

    assert!(user.run("mkdir sites/conf.d && mv sites/blog.toml sites/conf.d/blog.conf").ok());
    let removed = user.cygnet("reload");
    assert!(removed.out.contains("blog.conf is not read"), "{removed:?}");
    assert!(removed.ok() && removed.out.contains("note: clients lose blog.test;"), "{removed:?}");
    assert!(get_blog().is_err());
    assert_eq!(traffic.finish(), ["www"]);
}

#[test]
fn check_and_reload_name_the_file_and_line_of_whatever_is_refused() {
    let user = serve_directory();
    for (text, is_valid, position) in [
        (blog(&user) + "colour = 1", false, "sites/zoo.toml:6:"),
        (blog(&user) + "log = 'missing/blog.log'", true, "sites/zoo.toml:6:"),
    ] {
        user.write("sites/zoo.toml", &text);
        assert_fails(&user.cygnet("config check sites"), 1, &[position]);
        // A copy may be meant for another machine.
        assert!(user.run("mkdir -p copy && cp -r sites copy").ok());
        let checked = user.cygnet("config check copy/sites");
        let printed = if is_valid { &checked.out } else { &checked.err };
        assert!(checked.ok() == is_valid && printed.contains(position), "{checked:?}");
        assert_fails(&user.cygnet("reload"), 1, &[position, "v1 still runs"]);
        assert_eq!(user.get().unwrap(), "www");
    }
    assert!(user.run("chmod 0 sites/zoo.toml").ok());
    assert!(user.cygnet("config check sites/www.toml").out.contains("zoo.toml: Permission denied"));
}

#[test]
fn a_site_with_the_name_of_the_node_file_is_reported() {
    let user = serve_directory();
    user.write("sites/node.toml", &blog(&user));
    for command in ["config check", "reload", "status"] {
        let shown = user.cygnet(command);
        assert!(shown.out.contains("sites/node.toml is not served"), "{shown:?}");
    }
    let moved = user.run(r#"mv sites/node.toml "$(dirname "$(find . -name cygnet.sock)")""#);
    assert!(moved.ok(), "{moved:?}");
    assert_fails(&user.cygnet("config check"), 1, &["the next start would fail", "rename"]);
}

#[test]
fn check_without_a_path_reads_what_a_reload_would() {
    assert_fails(&User::ordinary().cygnet("config check"), 2, &["cygnet config check FILE"]);
    let user = serve_directory();
    let checked = user.cygnet("config check");
    assert!(checked.ok() && checked.out.contains("services: 1"), "{checked:?}");
    user.write("sites/zoo.toml", &(blog(&user) + "colour = 1"));
    assert_fails(&user.cygnet("config check"), 1, &["sites/zoo.toml:6:"]);
}

#[test]
fn without_a_node_check_takes_relative_paths_and_notes_missing_files_but_not_stored_ones() {
    let user = User::ordinary();
    for (certificate, is_noted) in [("www.pem", true), ("cluster:www", false)] {
        let tls = format!("tls.certificate = '{certificate}'");
        user.write("site.toml", &user.site(server("www")).replace("tls = false", &tls));
        let checked = user.cygnet("config check site.toml");
        assert!(checked.ok() && checked.out.contains("site.toml:4:") == is_noted, "{checked:?}");
    }
}

#[test]
fn apply_without_a_path_applies_the_own_files_once_their_port_is_free() {
    let user = serve_directory();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    user.write("sites/blog.toml", &blog(&user).replace(&user.listen.to_string(), &address.to_string()));
    assert_fails(&user.cygnet("config apply --yes"), 6, &["sites/blog.toml:3:"]);
    let upgraded = user.cygnet("upgrade");
    assert!(upgraded.code == Some(3) && upgraded.out.contains("v1 still runs"), "{upgraded:?}");

    drop(taken);
    let applied = user.cygnet("config apply --yes --wait");
    assert!(applied.ok() && applied.err.is_empty(), "{applied:?}");
    assert_eq!(Client::connect(address).unwrap().get_with("/", "Host: blog.test").unwrap(), "blog");
    let status = user.cygnet("status --check");
    assert!(status.ok() && !status.out.contains("config apply"), "{status:?}");
    assert!(user.cygnet("reload").out.contains("no difference from v2"));
}

#[test]
fn the_own_files_are_not_refused_after_a_start_has_applied_them() {
    let mut user = serve_directory();
    user.end("TERM");
    user.write("sites/blog.toml", &blog(&user));
    user.start("cygnet run sites");
    fs::remove_file(user.path("sites/blog.toml")).unwrap();
    let applied = user.cygnet("config apply --yes");
    assert!(applied.ok(), "{applied:?}");
}

#[test]
fn a_second_file_needs_force_and_the_printed_command_undoes_it() {
    let user = serve_directory();
    user.write("new.toml", &(blog(&user) + &blog(&user).replace("blog.test", "shop.test")));
    assert_fails(&user.cygnet("config apply new.toml --yes"), 6, &["keeps none of the former sites"]);
    assert_fails(&user.cygnet("config apply new.toml --force"), 6, &["STOP SERVING localhost"]);
    let applied = user.cygnet("config apply new.toml --yes --force");
    assert!(applied.ok() && applied.out.contains("into one directory") && user.get().is_err(), "{applied:?}");
    assert!(applied.err.contains("until the next start"), "{applied:?}");
    let undo = applied.out.lines().find_map(|line| line.split_once("undo this change: cygnet ")).unwrap().1;
    let undone = user.cygnet(&format!("{undo} --yes --json"));
    assert!(undone.ok() && undone.err.contains("clients lose blog.test, shop.test"), "{undone:?}");
    assert_eq!(user.get().unwrap(), "www");
}

#[test]
fn the_reload_of_a_service_starts_a_process_only_for_a_replaced_program() {
    let user = serve_directory();
    let first = user.pid();
    assert!(user.cygnet("reload --upgrade").ok() && user.pid() == first);
    let installed = std::process::Command::new("install")
        .arg(env!("CARGO_BIN_EXE_cygnet"))
        .arg(user.path("new"))
        .status();
    assert!(installed.unwrap().success());
    fs::rename(user.path("new"), user.path("bin/cygnet")).unwrap();
    let reloaded = user.cygnet("reload --upgrade");
    assert!(reloaded.ok() && user.pid() != first, "{reloaded:?}");
}

#[test]
fn a_service_uses_its_state_directory_unless_the_former_place_has_the_state() {
    for (name, has_former, is_used) in
        [("cygnet", false, true), ("cygnet", true, false), ("runner", false, false)]
    {
        let mut user = User::ordinary();
        user.write("site.toml", &user.site(server("www")));
        if has_former {
            user.start("cygnet run site.toml");
            user.end("TERM");
        }
        user.start(&format!("env STATE_DIRECTORY=$HOME/{name} cygnet run site.toml"));
        assert_eq!((user.path(name).exists(), user.state("pid").exists()), (is_used, !is_used), "{name}");
    }
}
