//! Finds out what one pipeline of a script looks at.

use std::collections::HashSet;
use std::net::IpAddr;

use super::Proxies;
use super::request::Request;
use crate::syntax::shell::base_name;

/// Commands that look at nothing outside the script.
const INERT: &str = ": break continue date echo exit export expr false let local logger printf readonly return seq set sleep true";
/// Commands that work on their input.
const FILTERS: &str = "awk cat cut egrep fgrep grep head sed sort tail tee tr wc";
/// Commands that find or control a process.
const SUPERVISORS: &str = "docker haproxy haproxyctl keepalived kill killall lsof netstat nginx pgrep pidof pkill podman ps rc-service service \
                           socat ss supervisorctl systemctl";

/// A command with its variables replaced. A value that is not known has a `$`.
pub(super) struct Expanded {
    pub(super) words: Vec<String>,
    pub(super) redirections: Vec<(String, String)>,
}

impl Expanded {
    fn program(&self) -> &str {
        self.words.first().map_or(":", |program| base_name(program))
    }

    /// Whether the output goes to a file, and not to the next command.
    pub(super) fn is_silenced(&self) -> bool {
        self.redirections.iter().any(|(operator, _)| !operator.starts_with(['2', '<']))
    }
}

pub(super) enum Subject {
    Nothing,
    /// The old proxy, or keepalived itself.
    Proxy,
    /// Whether this machine has a virtual address.
    Holder,
    /// Another program on this machine, and the text that its response must contain.
    Local(Request, Option<String>),
    Other,
}

/// What the importer knows about the machine.
pub(super) struct Machine<'m> {
    pub(super) proxies: &'m Proxies<'m>,
    pub(super) proxy_ports: &'m HashSet<u16>,
    pub(super) virtual_addresses: &'m [IpAddr],
}

fn lists(programs: &str, command: &Expanded) -> bool {
    programs.split(' ').any(|program| program == command.program())
}

impl Machine<'_> {
    pub(super) fn subject(&self, pipeline: &[Expanded]) -> Subject {
        let Some((first, rest)) = pipeline.split_first() else { return Subject::Nothing };
        let are_filters = rest.iter().all(|command| lists(FILTERS, command));
        let mut files = first.redirections.iter().map(|(_, file)| file);
        let by_file = files.find_map(|file| Request::of_file(file, self.virtual_addresses)).map(|request| {
            let sends_nothing = matches!(&first.words[..], [] | [_]) && lists(": echo exec true", first);
            Request { is_understood: sends_nothing, ..request }
        });
        if let Some(request) = by_file.or_else(|| Request::read(&first.words, self.virtual_addresses)) {
            return match rest {
                _ if self.proxy_ports.contains(&request.target.port) && are_filters => Subject::Proxy,
                _ if !request.is_understood => Subject::Other,
                [] => Subject::Local(request, None),
                [grep]
                    if request.prints_body
                        && !request.prints_status
                        && !request.target.is_head
                        && !first.is_silenced() =>
                {
                    searched_text(grep).map_or(Subject::Other, |text| Subject::Local(request, Some(text)))
                }
                _ => Subject::Other,
            };
        }
        let words = || pipeline.iter().flat_map(|command| &command.words);
        let is_virtual =
            |word: &String| word.parse().is_ok_and(|ip: IpAddr| self.virtual_addresses.contains(&ip));
        let reads_file = |command: &Expanded| {
            command.redirections.iter().any(|(operator, file)| {
                (operator == "<" && file != "/dev/null")
                    || file.starts_with("/dev/tcp/")
                    || file.starts_with("/dev/udp/")
            })
        };
        match first.program() {
            _ if pipeline.iter().any(reads_file) => Subject::Other,
            "[" | "[[" | "test" => self.of_test(&first.words),
            "ip" if are_filters && words().any(is_virtual) => Subject::Holder,
            _ if lists(INERT, first) && are_filters => Subject::Nothing,
            _ if self.watches_proxy(pipeline) => Subject::Proxy,
            _ => Subject::Other,
        }
    }

    fn of_test(&self, words: &[String]) -> Subject {
        let tests_file = |pair: &&[String]| {
            matches!(pair[0].as_str(), "-d" | "-e" | "-f" | "-L" | "-r" | "-S" | "-s" | "-w" | "-x")
        };
        let files: Vec<_> = words.windows(2).filter(tests_file).map(|pair| &pair[1]).collect();
        match files[..] {
            [] => Subject::Nothing,
            [file] if self.is_of_process(file) => Subject::Proxy,
            _ => Subject::Other,
        }
    }

    /// Whether a file shows that the proxy runs. Any other, such as one for maintenance, is a further subject.
    fn is_of_process(&self, file: &str) -> bool {
        self.proxies.are_named_in(file) && [".pid", ".sock"].iter().any(|ending| file.contains(ending))
    }

    fn watches_proxy(&self, pipeline: &[Expanded]) -> bool {
        let is_port = |word: &str| {
            let mut numbers =
                word.split(|it: char| !it.is_ascii_digit()).filter_map(|number| number.parse().ok());
            numbers.any(|port: u16| self.proxy_ports.contains(&port))
        };
        let lists_ports = pipeline.iter().any(|command| lists("lsof netstat ss", command));
        // `grep [h]aproxy` does not find itself.
        let names_it = |word: &String| {
            self.proxies.are_named_in(&word.replace(['[', ']'], ""))
                || word.contains("keepalived")
                || (lists_ports && is_port(word))
        };
        // These take several names, and the first operand of `systemctl` is its verb.
        let names_no_other = |command: &Expanded| {
            let operands = command.words.iter().skip(1).filter(|word| !word.starts_with('-'));
            !lists("killall pidof systemctl", command)
                || operands.skip(lists("systemctl", command).into()).all(names_it)
        };
        let is_known = |command: &Expanded| {
            [SUPERVISORS, FILTERS, INERT].iter().any(|programs| lists(programs, command))
                && names_no_other(command)
        };
        let words = || pipeline.iter().flat_map(|command| &command.words);
        let is_supervised = pipeline.iter().any(|command| lists(SUPERVISORS, command));
        pipeline.iter().all(is_known)
            && if is_supervised {
                words().any(names_it)
            } else {
                words().any(|word| self.is_of_process(word))
            }
    }
}

/// The plain text that a `grep` looks for.
fn searched_text(grep: &Expanded) -> Option<String> {
    let (options, texts): (Vec<_>, Vec<_>) =
        grep.words.iter().skip(1).partition(|word| word.starts_with('-'));
    let is_known =
        |option: &&String| *option == "--quiet" || option[1..].chars().all(|it| "qsF".contains(it));
    let is_fixed = options.iter().any(|option| option.contains('F'));
    let [text] = texts[..] else { return None };
    let is_plain =
        !text.is_empty() && !text.contains('$') && (is_fixed || !text.contains(['.', '*', '[', '^', '\\']));
    (grep.program() == "grep" && options.iter().all(is_known) && is_plain).then(|| text.clone())
}
