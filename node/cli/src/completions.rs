//! `cygnet completions`: a shell's completion script, from the same definitions as `--help`.

use std::sync::LazyLock;

use clap::{Arg, Args, Command};
use clap_complete::{Shell, generate};

use super::exit::{CommandResult, Exit};
use super::{Session, help};

/// `cygnet completions`.
#[derive(Debug, Args)]
#[command(after_help = "Example: source <(cygnet completions bash)")]
pub(super) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

pub(super) fn run(args: &CompletionsArgs, session: &mut Session<'_>) -> CommandResult {
    session.screen.out.write_all(&generate_script(args.shell))?;
    Ok(Exit::Ok)
}

/// Generates into memory, because `clap_complete` panics if it cannot write.
fn generate_script(shell: Shell) -> Vec<u8> {
    // Static, because a copy of a command borrows its names.
    static DEFINITION: LazyLock<Command> = LazyLock::new(help::definition);
    let mut script = Vec::new();
    generate(
        shell,
        &mut visible(&DEFINITION).version(cygnet_daemon::base::version::get()),
        "cygnet",
        &mut script,
    );
    script
}

/// A copy without the hidden commands and options, which `clap_complete` would offer.
fn visible(command: &'static Command) -> Command {
    // Rules between options are left out, because they may name hidden ones.
    let without_rules = |arg: &'static Arg| {
        Arg::new(arg.get_id())
            .short(arg.get_short())
            .long(arg.get_long())
            .help(arg.get_help().cloned().unwrap_or_default())
            .action(arg.get_action().clone())
            .required(arg.is_required_set() && !command.is_allow_missing_positional_set())
            .last(arg.is_last_set())
            .value_parser(arg.get_value_parser().clone())
    };
    Command::new(command.get_name())
        .about(command.get_about().cloned().unwrap_or_default())
        .args(command.get_arguments().filter(|arg| !arg.is_hide_set()).map(without_rules))
        .subcommands(command.get_subcommands().filter(|below| !below.is_hide_set()).map(visible))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words that bash offers for the last word of `line`.
    fn complete_in_bash(line: &str) -> Vec<String> {
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, generate_script(Shell::Bash)).unwrap();
        let driver = r#". "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _cygnet cygnet "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[@]}""#;
        let mut bash = std::process::Command::new("bash");
        let output = bash.args(["-c", driver]).arg(script.path()).args(line.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap().split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn bash_completes_commands_options_and_values() {
        assert_eq!(complete_in_bash("cygnet swi"), ["switchover"]);
        assert_eq!(complete_in_bash("cygnet config apply --dr"), ["--dry-run"]);
        assert_eq!(complete_in_bash("cygnet status --output j"), ["json"]);
    }

    #[test]
    fn hidden_commands_are_not_offered() {
        let offered = complete_in_bash("cygnet ");
        assert!(offered.contains(&"status".to_owned()), "{offered:?}");
        assert!(!offered.contains(&"guard".to_owned()), "{offered:?}");
    }

    #[test]
    fn former_spellings_and_unused_options_are_not_offered() {
        assert_eq!(complete_in_bash("cygnet dr"), ["drill"]);
        assert_eq!(complete_in_bash("cygnet node co"), ["coexist"]);
        assert_eq!(complete_in_bash("cygnet password add --f"), ["--file"]);
        for line in ["cygnet node wa", "cygnet certificate add --pa", "cygnet run --ap"] {
            assert_eq!(complete_in_bash(line), [""; 0], "{line}");
        }
    }
}
