//! Hooks this memory into OpenSSL through its allocation functions.

use std::ffi::{c_char, c_int, c_void};
use std::ptr;

type Allocate = unsafe extern "C" fn(usize, *const c_char, c_int) -> *mut c_void;
type Reallocate = unsafe extern "C" fn(*mut c_void, usize, *const c_char, c_int) -> *mut c_void;
type Release = unsafe extern "C" fn(*mut c_void, *const c_char, c_int);

/// Makes the TLS library allocate through this crate, which [`reusing_memory`](super::reusing_memory) needs.
/// Call it at the start of the process. Returns `false`, and changes nothing, if the library has already
/// allocated memory.
pub fn manage_memory() -> bool {
    unsafe extern "C" {
        // openssl/crypto.h, the same in 1.1.1 and 3.x.
        fn CRYPTO_set_mem_functions(allocate: Allocate, reallocate: Reallocate, release: Release) -> c_int;
    }
    // SAFETY: the three do what `malloc`, `realloc` and `free` do, with blocks of these.
    unsafe { CRYPTO_set_mem_functions(allocate, reallocate, release) == 1 }
}

/// # Safety
/// None is needed; the type is the library's.
unsafe extern "C" fn allocate(size: usize, _file: *const c_char, _line: c_int) -> *mut c_void {
    super::allocate(size)
}

/// # Safety
/// As for `realloc`.
unsafe extern "C" fn reallocate(
    block: *mut c_void,
    size: usize,
    _file: *const c_char,
    _line: c_int,
) -> *mut c_void {
    if block.is_null() {
        return super::allocate(size);
    }
    if size == 0 {
        // C libraries differ in what `realloc` does for size 0; this is what the TLS library expects.
        // SAFETY: by this function's contract.
        unsafe { release(block, ptr::null(), 0) };
        return ptr::null_mut();
    }
    // SAFETY: by this function's contract.
    unsafe { libc::realloc(block, size) }
}

/// # Safety
/// As for `free`.
unsafe extern "C" fn release(block: *mut c_void, _file: *const c_char, _line: c_int) {
    if !block.is_null() {
        // SAFETY: by this function's contract.
        unsafe { super::release(block, super::usable(block)) };
    }
}
