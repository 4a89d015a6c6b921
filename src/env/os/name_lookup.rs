//! Host names in a program that links glibc statically.
//!
//! Such a program still loads the modules that `/etc/nsswitch.conf` lists. Each module loads the
//! host's C library, and the process crashes if that is a different version. Since glibc 2.34, the
//! sources `files` and `dns` are built in and load nothing.

/// Makes a program with a static glibc look up host names only in `/etc/hosts` and in DNS. It has
/// no effect on other programs. Call it at the start of `main`.
///
/// # Panics
/// If glibc refuses the setting, because a later lookup could then crash the process.
pub fn use_builtin_name_lookup() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if cfg!(target_feature = "crt-static") {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }

        // SAFETY: the declaration matches `<nss.h>`, and both strings are static and end with NUL.
        let status = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(status, 0, "cannot restrict name lookups to /etc/hosts and DNS");
    }
}
