//! Releases memory that a process does not need.

use std::fs;
use std::io;
use std::ops::Range;

/// Releases the code pages of the program and its libraries, which are unmodified copies of their files.
/// Pages that only the start needed do not return; the others do, by page faults that mostly read nothing
/// from the disk. A start runs through most of the program once (command line, configuration, the state on
/// disk); afterwards a balancer runs for a year in a tenth of it.
///
/// Returns the size of the released mappings, bytes. Takes milliseconds: call it at the end of a start or of
/// a configuration change, never on the data path.
///
/// # Errors
/// There is no `/proc`, or the error of madvise(2). Nothing is lost in either case.
pub fn give_code_back() -> io::Result<usize> {
    let mut bytes = 0;
    for range in code(&fs::read_to_string("/proc/self/smaps")?) {
        // SAFETY: the range is a mapping of a file without write permission, and none of its pages is a
        // private copy, in memory or in swap (a relocated table, also one shared with a parent after a fork;
        // a breakpoint). The next access to a page therefore reads the same bytes from the file. The range
        // cannot have become another mapping since it was read, because this process never unloads a library.
        let given =
            unsafe { libc::madvise(range.start as *mut libc::c_void, range.len(), libc::MADV_DONTNEED) };
        if given != 0 {
            return Err(io::Error::last_os_error());
        }
        bytes += range.len();
    }
    Ok(bytes)
}

/// Parses the text of proc(5) `smaps` for executable file mappings that are not writable and have no page
/// that differs from the file. Malformed lines are skipped.
fn code(smaps: &str) -> Vec<Range<usize>> {
    let mut found: Vec<Range<usize>> = Vec::new();
    let mut current = None;
    for line in smaps.lines() {
        if let Some(range) = heading(line) {
            current = range;
        } else if line.strip_prefix("Anonymous:").is_some_and(|kib| kib.trim() != "0 kB") {
            current = None;
        } else if let Some(kib) = line.strip_prefix("Swap:")
            && let Some(range) = current.take()
            && kib.trim() == "0 kB"
        {
            found.push(range);
        }
    }
    found
}

/// Parses the first line of a mapping. `Some(None)`: a mapping of another type.
fn heading(line: &str) -> Option<Option<Range<usize>>> {
    let mut words = line.split_ascii_whitespace();
    let (start, end) = words.next()?.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok().filter(|end| *end > start)?;
    let is_code = words.next() == Some("r-xp");
    // Offset and device lie between. Mappings without a file have inode 0.
    let is_file = words.nth(2).is_some_and(|inode| inode != "0");
    Some((is_code && is_file).then_some(start..end))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SMAPS: &str = "\
55d0c0000000-55d0c0100000 r--p 00000000 fe:00 1234    /usr/sbin/cygnet
Anonymous:             0 kB
Swap:                  0 kB
55d0c0100000-55d0c0800000 r-xp 00100000 fe:00 1234    /usr/sbin/cygnet (deleted)
Size:               7168 kB
Anonymous:             0 kB
Swap:                  0 kB
55d0c0900000-55d0c0a00000 r-xp 00800000 fe:00 1235    /usr/lib/with-a-breakpoint.so
Anonymous:             4 kB
Swap:                  0 kB
55d0c0b00000-55d0c0c00000 r-xp 00800000 fe:00 1236    /usr/lib/with-one-that-is-swapped-out.so
Anonymous:             0 kB
Swap:                  4 kB
55d0c0d00000-55d0c0e00000 rwxp 00820000 fe:00 1237    /usr/lib/that-may-be-written.so
Anonymous:             0 kB
Swap:                  0 kB
7ffd00000000-7ffd00002000 r-xp 00000000 00:00 0       [vdso]
Anonymous:             0 kB
Swap:                  0 kB
";

    #[test]
    fn only_code_that_the_files_still_have_is_given_back() {
        let plain = 0x55d0_c010_0000..0x55d0_c080_0000;
        assert_eq!(code(SMAPS), std::slice::from_ref(&plain));
    }

    #[test]
    fn the_process_lives_on_with_less() {
        let resident = || {
            let text = fs::read_to_string("/proc/self/statm").expect("a process has one");
            text.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).expect("a number")
        };
        let before = resident();
        assert!(give_code_back().expect("allowed") > 0);
        let after = resident();
        assert!(after < before, "{after} pages of {before}");
    }

    proptest! {
        #[test]
        fn any_text_is_survived(
            text in ".{0,400}",
            headings in prop::collection::vec("[0-9a-f]{0,17}-[0-9a-f]{0,17} r-xp 0 0 1", 0..4),
        ) {
            code(&text);
            let all: String = headings.iter().map(|heading| format!("{heading}\nSwap: 0 kB\n")).collect();
            prop_assert!(code(&all).iter().all(|range| range.start < range.end));
        }
    }
}
