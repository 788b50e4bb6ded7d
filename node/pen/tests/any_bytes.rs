//! Pen's front end with any bytes. The bodies are those of the fuzz targets.

#[path = "../../../cluster-tests/fuzz/bodies/pen.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz targets, where it is a module of a binary")]
mod body;

use proptest::collection::vec;
use proptest::prelude::*;

proptest! {
    #[test]
    fn any_command_bytes_keep_settings_within_bounds(bytes in vec(any::<u8>(), 0..500)) {
        body::commands(&bytes);
    }

    #[test]
    fn command_words_in_any_order_keep_settings_within_bounds(
        lines in "((server|acl|no|permit|deny|address|max|port|blacklist|country|-?[0-9]{1,6}|::1|/[a-z]|[.a-z]{1,3})[ \n]){0,60}"
    ) {
        body::commands(lines.as_bytes());
    }

    #[test]
    fn any_bytes_as_a_command_line_never_panic(bytes in vec(any::<u8>(), 0..200)) {
        body::command_line(&bytes);
    }

    #[test]
    fn options_in_any_order_never_panic(line in "((-[a-zA-Z]|[0-9]{1,6}|f|(::1|a|1\\.2)?(:[0-9]{0,3}){0,6})\0){0,20}") {
        body::command_line(line.as_bytes());
    }
}
