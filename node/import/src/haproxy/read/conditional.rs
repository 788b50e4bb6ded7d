//! Evaluates `.if`, `.elif`, `.else` and `.endif`, which hide lines by version or environment.

use super::Version;
use super::words::Lookup;

/// Maximum nesting of `!` and parentheses in a condition.
const DEPTH_MAX: usize = 32;
const MALFORMED: &str = "the condition is malformed";

/// The features that the packages of all large distributions are built with.
const USUAL_FEATURES: [&str; 9] =
    ["OPENSSL", "PROMEX", "THREAD", "EPOLL", "LUA", "SYSTEMD", "PCRE2", "LINUX_SPLICE", "LINUX_TPROXY"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Branch {
    Taken,
    /// No branch has been taken yet.
    Pending,
    /// An earlier branch was taken, or the whole block is hidden.
    Done,
}

/// The open blocks of one file, each with whether it has reached its `.else`.
#[derive(Default)]
pub(super) struct Blocks(Vec<(Branch, bool)>);

impl Blocks {
    pub(super) fn hides(&self) -> bool {
        self.0.last().is_some_and(|(branch, _)| *branch != Branch::Taken)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.0.is_empty()
    }

    /// Applies a line that begins with a dot.
    pub(super) fn apply(
        &mut self,
        (keyword, arguments): (&str, &[String]),
        version: Version,
        lookup: Lookup<'_>,
    ) -> Result<(), &'static str> {
        let decide = || -> Result<Branch, &'static str> {
            let text = arguments.join(" ");
            let holds = Condition { rest: &text, version, lookup }.evaluate()?;
            Ok(if holds { Branch::Taken } else { Branch::Pending })
        };
        match keyword {
            ".if" => self.0.push((if self.hides() { Branch::Done } else { decide()? }, false)),
            ".elif" | ".else" => {
                let block = self.0.last_mut().filter(|(_, has_else)| !has_else);
                let (branch, has_else) = block.ok_or("there is no `.if` for this branch")?;
                *has_else = keyword == ".else";
                *branch = match *branch {
                    Branch::Pending if *has_else => Branch::Taken,
                    Branch::Pending => decide()?,
                    Branch::Taken | Branch::Done => Branch::Done,
                };
            }
            ".endif" => drop(self.0.pop().ok_or("there is no `.if` for this `.endif`")?),
            _ if self.hides() => {}
            ".diag" | ".notice" | ".warning" => {}
            ".alert" => return Err("HAProxy stops at this `.alert`"),
            _ => return Err("unknown directive with a dot"),
        }
        Ok(())
    }
}

struct Condition<'a> {
    rest: &'a str,
    version: Version,
    lookup: Lookup<'a>,
}

impl Condition<'_> {
    fn evaluate(mut self) -> Result<bool, &'static str> {
        if self.rest.trim().is_empty() {
            return Ok(false);
        }
        let holds = self.any(0)?;
        if self.rest.trim().is_empty() { Ok(holds) } else { Err(MALFORMED) }
    }

    fn skip(&mut self, token: &str) -> bool {
        self.rest.trim_start().strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn any(&mut self, depth: usize) -> Result<bool, &'static str> {
        let (mut any, mut all) = (false, self.term(depth)?);
        loop {
            if self.skip("&&") {
                all &= self.term(depth)?;
            } else if self.skip("||") {
                any |= std::mem::replace(&mut all, self.term(depth)?);
            } else {
                return Ok(any || all);
            }
        }
    }

    fn term(&mut self, depth: usize) -> Result<bool, &'static str> {
        if depth > DEPTH_MAX {
            return Err("the condition is nested too deeply");
        }
        if self.skip("!") {
            return Ok(!self.term(depth + 1)?);
        }
        if self.skip("(") {
            let holds = self.any(depth + 1)?;
            return if self.skip(")") { Ok(holds) } else { Err(MALFORMED) };
        }
        let text = self.rest.trim_start();
        let end = text.find(|next: char| !next.is_ascii_alphanumeric() && next != '_').unwrap_or(text.len());
        let (name, rest) = text.split_at(end);
        if let Ok(number) = name.parse::<i64>() {
            self.rest = rest;
            return Ok(number != 0);
        }
        let (arguments, rest) = rest.strip_prefix('(').and_then(|it| it.split_once(')')).ok_or(MALFORMED)?;
        self.rest = rest;
        let (first, second) = arguments.split_once(',').unwrap_or((arguments, ""));
        match name {
            "defined" => Ok((self.lookup)(first).is_some()),
            "streq" => Ok(first == second),
            "strneq" => Ok(first != second),
            "strstr" => Ok(first.contains(second)),
            "feature" => Ok(USUAL_FEATURES.contains(&first)),
            "version_atleast" => Ok(self.version >= Version::parse(first).ok_or(MALFORMED)?),
            "version_before" => Ok(self.version < Version::parse(first).ok_or(MALFORMED)?),
            _ => Err("the condition depends on how HAProxy was built or started"),
        }
    }
}
