//! Links `bossctl` at a fixed address, so that the loader need not relocate it for every command.
//! See docs/decisions/0075-sdk-and-bossctl.md.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("TARGET").is_ok_and(|target| target.ends_with("-linux-gnu")) {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
