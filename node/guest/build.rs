//! Links `boss-guest` statically: it is the init of VMs whose images have another libc, or none.
//!
//! Cargo cannot set `crt-static` for a single binary of a workspace. Instead, the linker gets
//! scripts that are named like the shared libraries that rustc requests and that point to the
//! static ones.

use std::{env, fs, path::PathBuf};

const SCRIPTS: [(&str, &str); 3] = [
    ("libc.so", "GROUP(-l:libc.a -l:libgcc_eh.a -l:libgcc.a)"),
    ("libgcc_s.so", "GROUP(-l:libgcc_eh.a -l:libgcc.a)"),
    ("libm.so", "INPUT(-l:libm.a)"),
];

fn main() {
    // Not `build.rs`: `boss-wasm` shares this script, and a missing file counts as changed.
    println!("cargo::rerun-if-changed=Cargo.toml");
    let variable = |name| env::var(name).expect("cargo sets it for build scripts");
    // Strip the binary because it occupies memory in every VM.
    println!("cargo::rustc-link-arg-bins=-Wl,--strip-all");
    // Binaries for musl are already static.
    if variable("CARGO_CFG_TARGET_ENV") != "gnu" {
        return;
    }
    let dir = PathBuf::from(variable("OUT_DIR"));
    for (name, script) in SCRIPTS {
        fs::write(dir.join(name), script).expect("build scripts may write to OUT_DIR");
    }
    println!("cargo::rustc-link-arg-bins=-L{}", dir.display());
    println!("cargo::rustc-link-arg-bins=-static-pie");
}
