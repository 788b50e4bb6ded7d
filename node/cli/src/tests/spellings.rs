//! The layout of the help, short forms and hints.

use std::path::Path;

use super::fake::CLUSTER;
use super::{Exit, Ran, Served, Terminal, run, run_on};
use crate::{help, parse};

fn without_node(line: &str) -> Ran {
    let words: Vec<&str> = line.split(' ').collect();
    run_on(Path::new("no node"), &words, &Terminal { answer: None, colour: false })
}

/// The visible commands at all levels, with their words.
fn commands(parent: &clap::Command, words: &str) -> Vec<(String, clap::Command)> {
    let with_those_below = |command: &clap::Command| {
        let words = format!("{words}{} ", command.get_name());
        [vec![(words.clone(), command.clone())], commands(command, &words)].concat()
    };
    parent.get_subcommands().filter(|command| !command.is_hide_set()).flat_map(with_those_below).collect()
}

#[test]
fn the_help_lists_each_visible_command_once_below_a_heading() {
    let text = without_node("--help").out;
    assert!(text.lines().next().unwrap().contains("HTTP") && text.contains("cygnet run FILE"), "{text}");
    let (groups, _) = text.split_once("Global options:").unwrap();
    let mut listed: Vec<&str> =
        groups.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
    let definition = help::definition();
    let visible = definition.get_subcommands().filter(|command| !command.is_hide_set());
    let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
    listed.sort_unstable();
    visible.sort_unstable();
    assert_eq!(listed, visible);
}

#[test]
fn global_options_stand_under_their_heading_and_only_where_they_have_an_effect() {
    for (words, _) in commands(&help::definition(), "") {
        let text = without_node(&format!("{words}-h")).out;
        let own = text.split("Global options:").next().unwrap();
        assert!(
            own.contains("--help") && !own.contains("--identity <") && !own.contains("--output <"),
            "{text}"
        );
    }
    for (command, has_api, has_output) in
        [("status", true, true), ("config import", false, true), ("run", false, false)]
    {
        let text = without_node(&format!("{command} -h")).out;
        assert_eq!((text.contains("--api <"), text.contains("--output <")), (has_api, has_output), "{text}");
    }
}

#[test]
fn the_help_of_a_command_has_the_global_options_in_one_line() {
    for command in ["status", "server drain", "site list"] {
        let text = without_node(&format!("{command} --help")).out;
        assert!(text.lines().any(|line| line.contains("--api") && line.contains("--json")), "{text}");
        assert!(!text.contains("CYGNET_API"), "{text}");
    }
    assert!(without_node("--help").out.contains("CYGNET_API"));
}

#[test]
fn a_global_option_counts_at_any_position() {
    for line in
        ["--api x -o wide config check f", "config --api x check -o wide f", "config check f --api x -o wide"]
    {
        let cli = parse(["cygnet"].into_iter().chain(line.split(' '))).unwrap();
        assert_eq!((cli.api.as_deref(), cli.output), (Some(Path::new("x")), crate::Format::Wide), "{line}");
    }
}

#[test]
fn each_yes_has_its_letter_and_each_wait_takes_a_time() {
    let served = Served::start();
    for (words, command) in commands(&help::definition(), "") {
        let yes = command.get_arguments().find(|arg| arg.get_long() == Some("yes"));
        assert!(yes.is_none_or(|yes| yes.get_short() == Some('y')), "{words}");
    }
    let file = served.file("cluster.toml", CLUSTER);
    for wait in [
        &["--wait"][..],
        &["--wait=30"],
        &["--wait=30s"],
        &["--wait", "1m"],
        &["--wait=18446744073709551615"],
    ] {
        let ran = run(&served, &[&["config", "apply", &file, "-y"], wait].concat());
        assert_eq!(ran.exit, Exit::Ok, "{wait:?}: {}", ran.err);
        for command in [&["cygnet", "config", "rollback"][..], &["cygnet", "server", "drain", "db3"]] {
            assert!(parse([command, wait].concat()).is_ok(), "{command:?} {wait:?}");
        }
    }
}

#[test]
fn short_and_former_spellings_print_what_the_full_ones_do() {
    let served = Served::start();
    for (one, other) in [
        ("server", "server list"),
        ("service", "service list"),
        ("node", "node list"),
        ("certificate", "certificate list"),
        ("password", "password list"),
        ("clients", "clients list"),
        ("connections", "connections list"),
        ("hook", "hook list"),
        ("version", "--version"),
        ("server --json", "server list -o json"),
        ("--json node list", "node list -o json"),
    ] {
        let [short, full] = [one, other].map(|line| run(&served, &line.split(' ').collect::<Vec<_>>()));
        assert!(!full.out.is_empty(), "{other}: {}", full.err);
        assert_eq!((short.exit, short.out), (full.exit, full.out), "{one}");
    }
}

#[test]
fn a_command_from_another_program_gets_a_hint() {
    for (line, hints) in [
        ("config reload", &["cygnet config apply"][..]),
        ("drain", &["server drain", "node drain", "connections remaining"]),
        ("drain status", &["connections remaining"]),
        ("drain web s1 --wait", &["server drain"]),
        ("status -y", &["confirmation"]),
    ] {
        let ran = without_node(line);
        assert!(
            ran.exit == Exit::Usage && hints.iter().all(|hint| ran.err.contains(hint)),
            "{line}: {}",
            ran.err
        );
    }
    assert!(without_node("config reload --json").out.contains("\"code\": \"usage\""));
}

#[test]
fn the_list_of_services_is_the_table_of_the_status() {
    let served = Served::start();
    let list = run(&served, &["service", "list", "-o", "wide"]).out;
    assert!(
        list.starts_with("SERVICE")
            && list.contains("\nweb ")
            && run(&served, &["status", "-o", "wide"]).out.contains(&list),
        "{list}"
    );
    let json: serde_json::Value = serde_json::from_str(&run(&served, &["service", "--json"]).out).unwrap();
    assert_eq!(json["services"][0]["name"], "web");
}

#[test]
fn passwords_have_their_own_command_which_removes_no_certificate() {
    let served = Served::start();
    let file = served.file("secret", "hunter2\n");
    for command in [
        ["password", "add", "db", "--file", &file],
        ["password", "add", "chat", "--file", &file],
        ["certificate", "add", "shop", "--certificate", &file],
    ] {
        assert_eq!(run(&served, &command).exit, Exit::Ok);
    }
    let names = |noun: &str| {
        let out = run(&served, &[noun]).out;
        ["db", "chat", "shop"].map(|name| out.contains(&format!("\n{name} ")))
    };
    assert_eq!((names("password"), names("certificate")), ([true, true, false], [false, false, true]));
    assert_eq!(run(&served, &["password", "remove", "shop", "-y"]).exit, Exit::Error);
    assert_eq!(run(&served, &["password", "remove", "db"]).exit, Exit::Refused);
    assert_eq!(run(&served, &["password", "remove", "db", "-y"]).out, "no node keeps password db any more\n");
}
