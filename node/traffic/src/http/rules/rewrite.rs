//! Writes the request target that `rewrite` describes.

use cygnet_config::model::{Rule, Template, Variable};

use super::Denial;
use super::path::{self, Reading};
use super::variables::Variables;

#[derive(Debug)]
pub(super) struct Rewrite {
    path: Template,
    is_whole: bool,
}

impl Rewrite {
    pub(super) fn of(rule: &Rule) -> Option<Self> {
        Some(Self { path: rule.rewrite.clone()?, is_whole: rule.rewrites_whole_path() })
    }

    /// Writes the target into `out`, which is empty. Returns the length of its path.
    pub(super) fn write(&self, variables: &Variables<'_>, out: &mut Vec<u8>) -> Result<usize, Denial> {
        let path_length = |target: &[u8]| memchr::memchr(b'?', target).unwrap_or(target.len());
        variables.expand_url(&self.path, out);
        if !self.is_whole {
            variables.write(Variable::Rest, out);
            return Ok(path_length(out));
        }
        // Some servers take the first segment of `//a/b` for a host.
        let slashes = out.iter().take_while(|byte| **byte == b'/').count();
        out.splice(..slashes, [b'/']);
        let length = path_length(out);
        // The capture of `/img(.*)` makes a dot segment of `/img../secret`.
        if has_dot_segment(&out[..length]) {
            return Err(Denial::DotSegment);
        }
        if let [_, query @ ..] = variables.url.query {
            out.push(if length < out.len() { b'&' } else { b'?' });
            out.extend_from_slice(query);
        }
        Ok(length)
    }
}

fn has_dot_segment(path: &[u8]) -> bool {
    let mut buffer = Vec::new();
    !path::is_plain(path)
        && Reading::ALL.iter().any(|reading| {
            reading.read(path, &mut buffer);
            path::has_dot_segment(&buffer)
        })
}
