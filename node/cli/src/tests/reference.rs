//! Generates docs/reference/commands.md from the definition of the command line.

use clap::{Arg, Command};

use super::generated::assert_current;
use crate::help::{GROUPS, definition};

#[test]
fn the_reference_is_current() {
    let mut root = definition().disable_help_subcommand(true).disable_help_flag(true);
    root.build();
    assert_current("reference/commands.md", |part| match part {
        "overview" => overview(),
        "options" => root.get_arguments().map(argument).collect(),
        "commands" => {
            let names = GROUPS.iter().flat_map(|(_, names)| *names);
            names.map(|name| section(root.find_subcommand(name).unwrap(), "##")).collect()
        }
        _ => panic!("unknown part {part}"),
    });
}

fn overview() -> String {
    let mut table = String::from("| purpose | commands |\n|---|---|\n");
    for (heading, names) in GROUPS {
        let links: Vec<_> = names.iter().map(|name| format!("[`{name}`](#cygnet-{name})")).collect();
        table += &format!("| {heading} | {} |\n", links.join(", "));
    }
    table
}

/// The section of a command, followed by those of its subcommands.
fn section(command: &Command, level: &str) -> String {
    let about = command.get_long_about().or(command.get_about()).unwrap();
    let mut parts = vec![
        format!("{level} `{}`", command.get_bin_name().unwrap()),
        paragraphs(&about.to_string()),
        preformatted(&command.clone().render_usage().to_string()),
        command
            .get_arguments()
            .filter(|arg| !arg.is_global_set() && !arg.is_hide_set())
            .map(argument)
            .collect(),
    ];
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        parts.push(paragraphs(&notes.to_string()));
    }
    let subcommands = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    parts.extend(subcommands.map(|subcommand| section(subcommand, "###")));
    parts.iter().filter(|part| !part.is_empty()).map(|part| format!("{}\n\n", part.trim_end())).collect()
}

/// The list item of an option or a positional argument.
fn argument(arg: &Arg) -> String {
    let short = arg.get_short().map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut item = format!("- {short}`{arg}`: {}", help.split_whitespace().collect::<Vec<_>>().join(" "));
    if arg.get_action().takes_values() {
        for default in arg.get_default_values().iter().filter(|default| !default.is_empty()) {
            item += &format!(" [default: {}]", default.display());
        }
        for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            let help = value.get_help().map(|help| format!(": {help}")).unwrap_or_default();
            item += &format!("\n  - `{}`{help}", value.get_name());
        }
    }
    item + "\n"
}

/// Help text as Markdown. A paragraph with indented lines, such as examples, keeps its layout.
fn paragraphs(text: &str) -> String {
    let mut markdown = Vec::new();
    for paragraph in text.split("\n\n") {
        if paragraph.lines().any(|line| line.starts_with(' ')) {
            markdown.push(preformatted(paragraph));
        } else {
            markdown.push(paragraph.to_owned());
        }
    }
    markdown.join("\n\n")
}

fn preformatted(text: &str) -> String {
    format!("```text\n{text}\n```")
}
