//! Adapts a program to a statically linked glibc. See docs/decisions/0201-platforms.md.

/// The first statement of each `main`. It is a macro because only the binary's own crate is compiled
/// with `crt-static`, and it does nothing in other builds.
#[macro_export]
macro_rules! init_static_glibc {
    () => {
        #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
        #[allow(unsafe_code, reason = "no crate wraps these parts of glibc")]
        {
            use std::ffi::{CStr, c_char, c_int, c_uint, c_void};

            unsafe extern "C" {
                fn __nss_configure_lookup(name: *const c_char, services: *const c_char) -> c_int;
                fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize;
            }

            /// glibc's own finds nothing in a static program. The crate `getrandom` would then read
            /// `/dev/urandom`, even in a helper that has entered a container.
            #[unsafe(no_mangle)]
            unsafe extern "C" fn dlsym(_library: *mut c_void, name: *const c_char) -> *mut c_void {
                // SAFETY: callers pass a valid C string.
                let is_known = unsafe { CStr::from_ptr(name) } == c"getrandom";
                if is_known { getrandom as *mut c_void } else { std::ptr::null_mut() }
            }

            // Any other service in nsswitch.conf is a shared library for the host's glibc, which can
            // crash this one.
            for (name, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
                // SAFETY: both are C strings, and no other thread exists yet.
                unsafe { __nss_configure_lookup(name.as_ptr(), services.as_ptr()) };
            }
        }
    };
}
