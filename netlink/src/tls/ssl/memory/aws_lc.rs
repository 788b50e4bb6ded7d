//! Hooks this memory into AWS-LC: the linker replaces the library's own functions by these (`crypto/mem.c`,
//! "can be defined to override default heap allocation and freeing"), so they apply from its first block on.

use std::ffi::c_void;

/// Always true: the hooks are set when the program is linked. OpenSSL needs this call at the start of the process.
pub fn manage_memory() -> bool {
    true
}

/// # Safety
/// None is needed; the type is the library's.
#[unsafe(no_mangle)]
unsafe extern "C" fn OPENSSL_memory_alloc(size: usize) -> *mut c_void {
    super::allocate(size)
}

/// Clears the block, because the library leaves the erasure of secrets to this function.
///
/// # Safety
/// `block` comes from [`OPENSSL_memory_alloc`], is not null, and is no longer used.
#[unsafe(no_mangle)]
unsafe extern "C" fn OPENSSL_memory_free(block: *mut c_void) {
    // SAFETY: by this function's contract; all usable bytes may be written.
    unsafe {
        let usable = super::usable(block);
        openssl_sys::OPENSSL_cleanse(block, usable);
        super::release(block, usable);
    }
}

/// # Safety
/// `block` comes from [`OPENSSL_memory_alloc`].
#[unsafe(no_mangle)]
unsafe extern "C" fn OPENSSL_memory_get_size(block: *mut c_void) -> usize {
    // SAFETY: by this function's contract.
    unsafe { super::usable(block) }
}

#[cfg(test)]
mod tests {
    use super::super::{FREE_LISTS, reusing_memory};

    #[test]
    fn freed_memory_is_cleared_and_reused() {
        const SIZE: usize = 1000;
        reusing_memory(|| {
            // SAFETY: a block of the library, written and read within its size, given back once.
            unsafe {
                let block = openssl_sys::OPENSSL_malloc(SIZE);
                block.cast::<u8>().write_bytes(0x5a, SIZE);
                openssl_sys::OPENSSL_free(block);
                assert!(FREE_LISTS.with(|lists| lists.kept.get()) >= SIZE);
                let again = openssl_sys::OPENSSL_malloc(SIZE);
                assert_eq!(again, block);
                // The first bytes were a link meanwhile.
                let octets = std::slice::from_raw_parts(again.cast::<u8>().add(8), SIZE - 8);
                assert!(octets.iter().all(|octet| *octet == 0));
                openssl_sys::OPENSSL_free(again);
            }
        });
    }
}
