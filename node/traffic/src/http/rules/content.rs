//! The parsed content of the files that rules name: pages, password files and lists.

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use cygnet_config::host_patterns::HostMap;
use cygnet_config::model::{Acl, AclEntry, AclMatch, HttpFile, ListOf};
use cygnet_config::{NotText, list_entry, lossy_text_of, text_of};
use ipnet::IpNet;

use crate::access::acl::AccessList;
use crate::access::passwords::Passwords;
use crate::http::files::media_types;
use crate::text_map::TextMap;

pub(super) const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The current content of a file, which is replaced when the file changes. Empty if the file has never been usable.
pub type SharedContent = Arc<ArcSwapOption<Content>>;

#[derive(Debug)]
pub enum Content {
    Page(Page),
    Passwords(Arc<Passwords>),
    Hosts(HostMap<()>),
    Texts(TextMap<()>),
    Networks(AccessList),
}

/// The body of one of Cygnet's own responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub content_type: &'static str,
    pub body: Bytes,
}

impl Content {
    /// Parses the bytes of the file at `path`.
    ///
    /// # Errors
    /// The cause and the remedy, without the file's name.
    pub fn parse(kind: HttpFile, path: &Path, bytes: Vec<u8>) -> Result<Self, String> {
        if kind == HttpFile::Page {
            return Ok(Self::Page(Page { content_type: content_type(path, &bytes), body: bytes.into() }));
        }
        let text = text_of(&bytes).map_err(|why| format!("{why}; {}", NotText::REMEDY))?;
        let lines = cygnet_config::entries_of(&text);
        let HttpFile::List(of) = kind else {
            return Passwords::parse(lines).map(|passwords| Self::Passwords(Arc::new(passwords)));
        };
        let entries = lines.map(|(number, line)| {
            let entry =
                line.split_once('#').map(|(entry, _)| entry).filter(|entry| entry.ends_with([' ', '\t']));
            list_entry(of, entry.unwrap_or(line).trim_end()).map_err(|why| format!("line {number}: {why}"))
        });
        let entries: Vec<String> = entries.collect::<Result<_, _>>()?;
        Ok(match of {
            ListOf::Networks => Self::networks(entries.iter().filter_map(|network| network.parse().ok())),
            _ => Self::texts(of, &entries),
        })
    }

    /// Takes over the passwords that an earlier version of the file has accepted.
    pub fn inherit(&self, former: &Self) {
        if let (Self::Passwords(passwords), Self::Passwords(former)) = (self, former) {
            passwords.inherit(former);
        }
    }

    pub(super) fn texts<'t>(of: ListOf, entries: impl IntoIterator<Item = &'t String>) -> Self {
        let entries = entries.into_iter().map(|entry| (entry.as_str(), ()));
        if of == ListOf::Hosts {
            Self::Hosts(HostMap::new(entries))
        } else {
            Self::Texts(TextMap::new(entries))
        }
    }

    pub(super) fn networks(networks: impl Iterator<Item = IpNet>) -> Self {
        let permit = |network| {
            let who = match network {
                IpNet::V4(v4) => AclMatch::V4 { address: v4.addr(), mask: v4.netmask() },
                IpNet::V6(v6) => AclMatch::V6 { address: v6.addr(), prefix: v6.prefix_len() },
            };
            AclEntry { permit: true, who }
        };
        let entries = networks.map(permit).chain([AclEntry { permit: false, who: AclMatch::All }]).collect();
        Self::Networks(AccessList::new(&Acl { name: String::new(), entries }, None))
    }
}

/// The page in a file, if it could be loaded.
pub(super) fn page_in(file: &SharedContent) -> Option<Page> {
    match file.load().as_deref()? {
        Content::Page(page) => Some(page.clone()),
        _ => None,
    }
}

/// The media type by the file's extension. A page without a known one is taken for HTML if it begins with a tag.
fn content_type(path: &Path, bytes: &[u8]) -> &'static str {
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    let extension = extension.to_ascii_lowercase();
    let has_tag = || lossy_text_of(bytes).trim_ascii_start().starts_with('<');
    let html = ("text/html", "text/html; charset=utf-8");
    let (media_type, with_charset) = match media_types::of_extension(&extension) {
        Some("text/css") => ("text/css", "text/css; charset=utf-8"),
        Some("text/javascript") => ("text/javascript", "text/javascript; charset=utf-8"),
        Some("text/html") => html,
        Some("text/xml") => return "application/xml",
        Some(known) if is_type_of_page(known) => return known,
        _ if extension != "txt" && has_tag() => html,
        _ => ("text/plain", PLAIN_TEXT),
    };
    if media_types::is_utf8(media_type, bytes, bytes.len() as u64) { with_charset } else { media_type }
}

/// Other types are accidents of a page's name, such as `503.example.org`, and would make browsers download it.
fn is_type_of_page(media_type: &str) -> bool {
    ["image/", "font/"].iter().any(|kind| media_type.starts_with(kind))
        || ["json", "/pdf", "/atom+xml", "/rss+xml"].iter().any(|end| media_type.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_gets_its_type_from_its_extension_or_its_content() {
        for (name, text, expected) in [
            ("a.css", "ü", "text/css; charset=utf-8"),
            ("a.mjs", "ü", "text/javascript; charset=utf-8"),
            ("a.webp", "RIFF", "image/webp"),
            ("a.webmanifest", "{}", "application/manifest+json"),
            ("a.txt", "<p>", PLAIN_TEXT),
            ("503.example.org", "<p>", "text/html; charset=utf-8"),
        ] {
            assert_eq!(content_type(Path::new(name), text.as_bytes()), expected, "{name}");
        }
    }
}
