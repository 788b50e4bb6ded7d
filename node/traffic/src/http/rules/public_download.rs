//! Follows an `X-Accel-Redirect` to a public file. The rules decide on its path as if the client had requested that.

use cygnet_base::time::Time;

use super::{Action, FileRequest, Matched, Request, ResponseEdits, Rules, Scratch, Target, Url};
use crate::http::files::{Download, Role, Usage};
use crate::http::message::FileHeader;

impl<T: Target> Rules<T> {
    /// The file that a server has named in its response to `request`, if the client could fetch it without another
    /// login. `edits` then become those of the file's rule.
    pub fn public_download(
        &self,
        own: &T,
        (request, matched): (&Request<'_>, Matched),
        (download, edits): (&Download, &mut ResponseEdits),
        now: Time,
    ) -> Option<FileRequest> {
        let target = &download.value[..];
        let names_path = download.header == FileHeader::AccelRedirect && target.starts_with(b"/");
        if !self.has_public_downloads || !names_path {
            return None;
        }
        let (path, query) = target.split_at(memchr::memchr(b'?', target).unwrap_or(target.len()));
        let url = Url { path, query, ..request.url()? };
        let viewer = self.viewer(matched, request.history);
        let request = Request { method: b"GET", target, history: &viewer.history, ..*request };
        let mut scratch = Scratch::default();
        let (_, Action::Serve(mut file, of_file)) = self.decide(own, (&request, url), &mut scratch, now)
        else {
            return None;
        };
        // An index, a fallback or a script would stand in for a download that is missing.
        file.wanted.candidates.retain(|it| it.role == Role::File && it.usage == Usage::Send);
        file.has_servers = false;
        edits.prepare(of_file);
        Some(file)
    }
}
