//! Recognises the programs that a web server runs, and whose source it keeps private.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// PHP applications keep these among their images and style sheets, so any directory may have them.
const PHP: &[&str] = &["php", "php3", "php4", "php5", "php7", "php8", "phps", "pht", "phtml"];
/// The other files that PHP runs.
const INCLUDED_BY_PHP: &[&str] = &["inc", "phar"];
/// These are ordinary downloads, unless the directory is shared with an application.
const OTHERS: &[&str] = &[
    "asa", "asax", "ascx", "ashx", "asmx", "asp", "aspx", "cfc", "cfm", "cgi", "cshtml", "erb", "fcgi",
    "inc", "jsp", "jspf", "jspx", "phar", "pl", "pm", "py", "pyc", "rb", "shtml", "wsgi",
];
/// The extensions that make a name with that of a script an ordinary file, as in `mode.php.js`.
const PUBLIC: &[&str] = &[
    "ass", "avi", "avif", "css", "csv", "doc", "docx", "epub", "flac", "gif", "htm", "html", "ico", "ics",
    "jpeg", "jpg", "js", "json", "m3u8", "m4a", "map", "md", "mjs", "mkv", "mov", "mp3", "mp4", "odg", "odp",
    "ods", "odt", "ogg", "opus", "otf", "pdf", "png", "ppt", "pptx", "rtf", "srt", "svg", "tif", "tiff",
    "ttf", "txt", "vtt", "wav", "webm", "webp", "woff", "woff2", "xls", "xlsx", "xml", "zip",
];
/// What editors, package managers and compressors append to the name of a copy.
const OF_COPIES: &[&str] = &[
    "backup", "bak", "bkp", "br", "bz2", "copy", "disabled", "dist", "dpkg", "gz", "new", "old", "orig",
    "original", "rpmnew", "rpmsave", "save", "swp", "temp", "tmp", "ucf", "xz", "zst",
];

/// The programs that the servers of a rule could run from its directory.
#[derive(Debug)]
pub struct Sources {
    /// The extensions in `scripts`, in lower case.
    listed: Vec<String>,
    others: &'static [&'static str],
}

impl Sources {
    /// `listed` are the extensions of a rule's `scripts`. `has_servers`: other programs may share the directory.
    pub fn new<'e>(listed: impl IntoIterator<Item = &'e str>, has_servers: bool) -> Self {
        let listed: Vec<String> = listed.into_iter().map(str::to_ascii_lowercase).collect();
        let others = if has_servers || !listed.iter().all(|extension| PHP.contains(&extension.as_str())) {
            OTHERS
        } else if listed.is_empty() {
            &[]
        } else {
            INCLUDED_BY_PHP
        };
        Self { listed, others }
    }

    /// The extension that makes a file a script or a copy of one, in lower case.
    #[must_use]
    pub fn extension(&self, file: &Path) -> Option<&str> {
        let last = file.extension().unwrap_or_default();
        let words = || before_any_suffix(file);
        let listed = self.listed.iter().find(|listed| {
            last.eq_ignore_ascii_case(listed)
                || words().any(|word| word.eq_ignore_ascii_case(listed.as_bytes()))
        });
        known_extension(file, self.others).or(listed.map(String::as_str))
    }
}

/// Like [`Sources::extension`], for a rule without `scripts`.
#[must_use]
pub fn extension(file: &Path, has_servers: bool) -> Option<&'static str> {
    known_extension(file, if has_servers { OTHERS } else { &[] })
}

/// `others` are also words and codes of languages, as in `lesson.pl.sbv`, so only a known suffix makes a copy of them.
fn known_extension(file: &Path, others: &[&'static str]) -> Option<&'static str> {
    let is_of_copy = |word: &[u8]| {
        let letters = word.iter().rposition(|byte| !byte.is_ascii_digit()).map_or(0, |last| last + 1);
        letters == 0 || find(OF_COPIES, word).or_else(|| find(OF_COPIES, &word[..letters])).is_some()
    };
    let php = before_any_suffix(file).find_map(|word| find(PHP, word));
    php.or_else(|| find(others, before_any_suffix(file).find(|word| !is_of_copy(word))?))
}

/// The extensions in a name, from the last, up to a `PUBLIC` one. Any other suffix can make a copy, as in
/// `a.php.before-upgrade` or `a.php_old`, because there is no list of the names that people give it.
fn before_any_suffix(file: &Path) -> impl Iterator<Item = &[u8]> {
    let name = file.file_name().unwrap_or_default().as_bytes();
    let extensions = &name[memchr::memchr(b'.', name).unwrap_or(name.len())..];
    let parts = extensions.rsplit(|byte| *byte == b'.').take_while(|part| find(PUBLIC, part).is_none());
    parts.filter_map(|part| part.split(|byte| b"~# _-".contains(byte)).next())
}

fn find(list: &[&'static str], extension: &[u8]) -> Option<&'static str> {
    list.iter().copied().find(|known| known.as_bytes().eq_ignore_ascii_case(extension))
}
