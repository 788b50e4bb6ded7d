//! Reads the commands with which a script probes a port of its own machine: curl, wget, nc and bash's `/dev/tcp`.

use std::net::IpAddr;
use std::time::Duration;

use crate::keepalived::tree::{parsed, seconds};
use crate::syntax::shell::base_name;

/// What a check can request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// The `type` of the check.
    pub(super) kind: &'static str,
    pub(super) port: u16,
    pub(super) path: Option<String>,
    pub(super) is_head: bool,
}

/// A command that connects to this machine.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) target: Target,
    /// Whether the host is a virtual address, and so this machine only while it holds that.
    pub(super) is_to_holder: bool,
    /// Whether a status from 400 on fails the command.
    pub(super) fails_on_error: bool,
    pub(super) follows_redirects: bool,
    pub(super) prints_body: bool,
    pub(super) prints_status: bool,
    pub(super) timeout: Option<Duration>,
    /// Whether the fields above cover all arguments.
    pub(super) is_understood: bool,
}

/// A program's options, each with its letter and its long name. A final `=` marks those that take a value.
const CURL: &str = "s:silent S:show-error k:insecure f:fail I:head 4:ipv4 o:output= m:max-time= :connect-timeout= \
                    w:write-out= :noproxy=";
const WGET: &str =
    "q:quiet :no-check-certificate :spider 4:inet4-only O:output-document= t:tries= T:timeout=";
const NC: &str = "z:zero v:verbose n:nodns 4:ipv4 w:wait=";

/// The options of a command by their long names, and its other arguments, among them the unknown options.
struct Arguments<'a> {
    options: Vec<(&'static str, &'a str)>,
    operands: Vec<&'a str>,
}

impl<'a> Arguments<'a> {
    fn read(known: &'static str, words: &'a [String]) -> Self {
        let known = || known.split(' ').filter_map(|option| option.split_once(':'));
        let (mut options, mut operands) = (Vec::new(), Vec::new());
        let mut words = words.iter().map(String::as_str);
        while let Some(word) = words.next() {
            let mut add = |name: &'static str, attached: &'a str| {
                let takes_next = name.ends_with('=') && attached.is_empty();
                let value = if takes_next { words.next().unwrap_or_default() } else { attached };
                options.push((name.trim_end_matches('='), value));
            };
            if let Some(long) = word.strip_prefix("--") {
                let (given, attached) = long.split_once('=').unwrap_or((long, ""));
                match known().find(|(_, name)| name.trim_end_matches('=') == given) {
                    Some((_, name)) => add(name, attached),
                    None => operands.push(word),
                }
            } else if let Some(mut letters) = word.strip_prefix('-') {
                while let Some((_, name)) =
                    known().find(|(letter, _)| !letter.is_empty() && letters.starts_with(letter))
                {
                    letters = &letters[1..];
                    add(name, if name.ends_with('=') { std::mem::take(&mut letters) } else { "" });
                }
                operands.extend((!letters.is_empty()).then_some(word));
            } else {
                operands.push(word);
            }
        }
        Self { options, operands }
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        self.options.iter().rfind(|(own, _)| *own == name).map(|(_, value)| *value)
    }

    fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }
}

impl Request {
    /// Returns `None` unless the command connects to this machine or to a virtual address.
    pub(super) fn read(words: &[String], virtual_addresses: &[IpAddr]) -> Option<Self> {
        let (program, words) = words.split_first()?;
        match base_name(program) {
            "curl" => Self::of_url(&Arguments::read(CURL, words), false, virtual_addresses),
            "wget" => Self::of_url(&Arguments::read(WGET, words), true, virtual_addresses),
            "nc" | "ncat" | "netcat" => {
                let arguments = Arguments::read(NC, words);
                let [.., host, port] = arguments.operands[..] else { return None };
                Some(Self {
                    timeout: arguments.get("wait").and_then(seconds),
                    // Without `-z`, nc sends its input.
                    is_understood: arguments.has("zero") && arguments.operands.len() == 2,
                    ..Self::to("tcp", host, port, virtual_addresses)?
                })
            }
            _ => None,
        }
    }

    /// Reads the file of a redirection.
    pub(super) fn of_file(path: &str, virtual_addresses: &[IpAddr]) -> Option<Self> {
        let (host, port) = path.strip_prefix("/dev/tcp/")?.split_once('/')?;
        Self::to("tcp", host, port, virtual_addresses)
    }

    fn to(kind: &'static str, host: &str, port: &str, virtual_addresses: &[IpAddr]) -> Option<Self> {
        let is_to_holder = parsed::<IpAddr>(host).is_some_and(|ip| virtual_addresses.contains(&ip));
        (is_to_holder || matches!(host, "localhost" | "127.0.0.1" | "0.0.0.0")).then_some(Self {
            target: Target { kind, port: parsed(port)?, path: None, is_head: false },
            is_to_holder,
            fails_on_error: false,
            follows_redirects: false,
            prints_body: false,
            prints_status: false,
            timeout: None,
            is_understood: true,
        })
    }

    fn of_url(arguments: &Arguments<'_>, is_wget: bool, virtual_addresses: &[IpAddr]) -> Option<Self> {
        let mut request = arguments.operands.iter().find_map(|url| {
            let (kind, default_port, rest) = match url.strip_prefix("https://") {
                Some(rest) => ("https", "443", rest),
                None => ("http", "80", url.trim_start_matches("http://")),
            };
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let (host, port) = authority.split_once(':').unwrap_or((authority, default_port));
            let mut request = Self::to(kind, host, port, virtual_addresses)?;
            request.target.path = (!path.is_empty()).then(|| path.to_owned());
            Some(request)
        })?;
        let output = arguments.get(if is_wget { "output-document" } else { "output" });
        let format = arguments.get("write-out").map(|format| format.trim_end_matches(r"\n"));
        let accepts_any_certificate = arguments.has("insecure") || arguments.has("no-check-certificate");
        request.target.is_head = arguments.has("head") || arguments.has("spider");
        request.fails_on_error = is_wget || arguments.has("fail");
        request.follows_redirects = is_wget;
        request.prints_body = output.map_or(!is_wget, |file| file == "-");
        request.prints_status = format.is_some();
        request.timeout = arguments.get("max-time").or(arguments.get("timeout")).and_then(seconds);
        request.is_understood = arguments.operands.len() == 1
            && !arguments.operands[0].contains(['$', '{', '['])
            && matches!(format, None | Some("%{http_code}" | "%{response_code}"))
            && matches!(output, None | Some("-" | "/dev/null"))
            && (request.target.kind == "http" || accepts_any_certificate);
        Some(request)
    }
}
