//! Recognises the programs that a web server runs, and whose source it keeps private.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// PHP applications keep these among their images and style sheets, so any directory may have them.
const PHP: &[&str] = &["php", "php3", "php4", "php5", "php7", "php8", "phps", "pht", "phtml"];
/// These are ordinary downloads, unless the directory is shared with an application.
const OTHERS: &[&str] = &[
    "asa", "asax", "ascx", "ashx", "asmx", "asp", "aspx", "cfc", "cfm", "cgi", "cshtml", "erb", "fcgi",
    "inc", "jsp", "jspf", "jspx", "phar", "pl", "pm", "py", "pyc", "rb", "shtml", "wsgi",
];
/// The extensions that make a name with that of a script an ordinary file, as in `mode.php.js`.
const PUBLIC: &[&str] = &[
    "avif", "css", "csv", "epub", "gif", "htm", "html", "ico", "jpeg", "jpg", "js", "json", "map", "md",
    "mjs", "mp3", "mp4", "pdf", "png", "svg", "txt", "webm", "webp", "woff2", "xml", "zip",
];

/// The extension that makes a file a script or a copy of one, in lower case. Any other suffix than a `PUBLIC` one makes a
/// copy, as in `a.php.before-upgrade` or `a.php_old`, because there is no list of the names that people give it.
#[must_use]
pub fn extension(file: &Path, has_servers: bool) -> Option<&'static str> {
    let name = file.file_name()?.as_bytes();
    let extensions = &name[memchr::memchr(b'.', name)?..];
    let parts = extensions.rsplit(|byte| b".~# ".contains(byte));
    let mut words = parts
        .take_while(|part| find(PUBLIC, part).is_none())
        .filter_map(|part| part.split(|byte| b"_-".contains(byte)).next());
    words.find_map(|word| match find(PHP, word) {
        None if has_servers => find(OTHERS, word),
        found => found,
    })
}

fn find(list: &[&'static str], extension: &[u8]) -> Option<&'static str> {
    list.iter().copied().find(|known| known.as_bytes().eq_ignore_ascii_case(extension))
}
