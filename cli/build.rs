//! Links `bossctl` at a fixed address, so that the loader need not relocate it for every command.
//! See docs/decisions/0170-bossctl-startup.md.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let variable = |name| env::var(name).unwrap_or_default();
    // Static builds have start files that require a position-independent executable.
    if variable("TARGET").ends_with("-linux-gnu")
        && !variable("CARGO_CFG_TARGET_FEATURE").contains("crt-static")
    {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
