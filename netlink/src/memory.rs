//! Releases memory that a process does not need.

use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::{fs, io, slice};

/// Releases the code and constants of the program and its libraries, which are unmodified copies of their files.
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
    for range in releasable()? {
        // SAFETY: the range is a mapping of a file without write permission, and none of its pages is a
        // private copy, in memory or in swap (a relocated table, also one shared with a parent after a fork;
        // a breakpoint). The next access to a page therefore reads the same bytes from the file. The range
        // cannot have become another mapping since it was read: the loader has made it, and this process never
        // unloads a library.
        let given = unsafe { libc::madvise(range.start as *mut c_void, range.len(), libc::MADV_DONTNEED) };
        if given != 0 {
            return Err(io::Error::last_os_error());
        }
        bytes += range.len();
    }
    Ok(bytes)
}

/// The unmodified mappings that the loader has made. Others may be unmapped at any moment, even those of the
/// same files: a backtrace maps them to read its symbols.
fn releasable() -> io::Result<Vec<Range<usize>>> {
    let segments = read_only_segments();
    let mut ranges = unmodified(&fs::read_to_string("/proc/self/smaps")?);
    // A segment need not begin or end at the edge of a page, as its mapping does.
    ranges.retain(|range| segments.iter().any(|at| at.start < range.end && range.start < at.end));
    Ok(ranges)
}

/// Where the loader has placed the read-only segments of the program and its libraries.
fn read_only_segments() -> Vec<Range<usize>> {
    unsafe extern "C" fn collect(info: *mut libc::dl_phdr_info, _: usize, found: *mut c_void) -> c_int {
        // SAFETY: the loader passes a valid description, and `found` is the vector below, which nobody else uses.
        let (info, found) = unsafe { (&*info, &mut *found.cast::<Vec<Range<usize>>>()) };
        if info.dlpi_phdr.is_null() {
            return 0;
        }
        // SAFETY: `dlpi_phdr` points to `dlpi_phnum` program headers, which stay while the loader calls this.
        let headers = unsafe { slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum.into()) };
        for header in headers {
            if header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_W == 0 {
                let start = info.dlpi_addr.wrapping_add(header.p_vaddr) as usize;
                found.push(start..start.saturating_add(header.p_memsz as usize));
            }
        }
        0
    }
    let mut found: Vec<Range<usize>> = Vec::new();
    // SAFETY: `collect` takes the pointer for what it is, and only during this call.
    unsafe { libc::dl_iterate_phdr(Some(collect), (&raw mut found).cast()) };
    found
}

/// Parses the text of proc(5) `smaps` for file mappings that are not writable and have no page that differs
/// from the file. Malformed lines are skipped.
fn unmodified(smaps: &str) -> Vec<Range<usize>> {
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
    let is_read_only = matches!(words.next(), Some("r-xp" | "r--p"));
    // Offset and device lie between. Mappings without a file have inode 0.
    let is_file = words.nth(2).is_some_and(|inode| inode != "0");
    Some((is_read_only && is_file).then_some(start..end))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::ptr;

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
55d0c0800000-55d0c0810000 r--p 00800000 fe:00 1234    /usr/sbin/cygnet
Anonymous:            64 kB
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
    fn only_pages_that_the_files_still_have_are_given_back() {
        let expected = [0x55d0_c000_0000..0x55d0_c010_0000, 0x55d0_c010_0000..0x55d0_c080_0000];
        assert_eq!(unmodified(SMAPS), expected);
    }

    #[test]
    fn code_and_constants_are_given_back_but_no_other_mapping_of_the_program() {
        let program = fs::File::open("/proc/self/exe").expect("a process has one");
        let (fd, length) = (program.as_raw_fd(), 1 << 16);
        // SAFETY: the kernel chooses a free place, and nothing reads it.
        let other = unsafe { libc::mmap(ptr::null_mut(), length, libc::PROT_READ, libc::MAP_PRIVATE, fd, 0) };
        assert_ne!(other, libc::MAP_FAILED);

        let ranges = releasable().expect("/proc is there");
        let is_released = |address: usize| ranges.iter().any(|range| range.contains(&address));
        assert!(is_released(give_code_back as *const () as usize));
        assert!(is_released(SMAPS.as_ptr() as usize));
        assert!(!is_released(other as usize));
        // SAFETY: this is the mapping from above, to which nothing refers.
        unsafe { libc::munmap(other, length) };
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
            unmodified(&text);
            let all: String = headings.iter().map(|heading| format!("{heading}\nSwap: 0 kB\n")).collect();
            prop_assert!(unmodified(&all).iter().all(|range| range.start < range.end));
        }
    }
}
