//! Tests that `make production` merges its profile with an `llvm-profdata` that matches the
//! compiler's LLVM, or names the missing tool. The tools that the script calls are stubs.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output},
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/pgo/build-server");
/// The exit code of the `cargo` stub, which shows that the script reached the build.
const REACHED_BUILD: i32 = 77;

fn write_stub(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("the path has a parent"))
        .expect("the directory is writable");
    fs::write(path, format!("#!/bin/sh\n{text}\n")).expect("the directory is writable");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("the file is writable");
}

/// Runs the script with an LLVM 22 compiler, an older tool on the PATH, and optionally the
/// compiler's bundled tool of this version. `tool` is the value of `LLVM_PROFDATA`.
fn run(bundled_version: Option<&str>, tool: &str) -> Output {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let tools = dir.path().join("bin");
    let sysroot = dir.path().join("sysroot");
    fs::create_dir_all(&sysroot).expect("the directory is writable");
    fs::create_dir(dir.path().join("production")).expect("the directory is writable");
    let rustc_stub =
        format!("[ \"$1\" = -vV ] && echo 'LLVM version: 22.1.2' || echo {}", sysroot.display());
    write_stub(&tools.join("rustc"), &rustc_stub);
    write_stub(&tools.join("cargo"), &format!("echo $BOSS_PGO_FLAG; exit {REACHED_BUILD}"));
    write_stub(&tools.join("llvm-profdata"), "echo 'Debian LLVM version 14.0.6'");
    if let Some(version) = bundled_version {
        let tool = sysroot.join("lib/rustlib/host/bin/llvm-profdata");
        write_stub(&tool, &format!("echo 'LLVM version {version}-rust-1.95.0-stable'"));
    }
    let path = format!("{}:{}", tools.display(), env::var("PATH").unwrap_or_default());
    Command::new(SCRIPT)
        .env("PATH", path)
        .env("CARGO_TARGET_DIR", dir.path())
        .env("LLVM_PROFDATA", tool)
        .output()
        .expect("the script can be run")
}

#[test]
fn the_compilers_bundled_tool_is_preferred() {
    let output = run(Some("22.1.2"), "");
    assert_eq!(output.stdout, b"-Cprofile-generate\n");
    assert_eq!(output.status.code(), Some(REACHED_BUILD), "{output:?}");
}

#[test]
fn a_version_mismatch_is_reported_before_the_build() {
    let output = run(None, "llvm-profdata");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    for word in ["LLVM 14", "LLVM 22", "rustup component add llvm-tools", "LLVM_PROFDATA"] {
        assert!(stderr.contains(word), "{word} is missing: {stderr}");
    }
}

#[test]
fn without_a_matching_tool_the_server_is_built_without_a_profile_and_with_a_warning() {
    let output = run(None, "");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), &*output.stdout), (Some(REACHED_BUILD), &b"\n"[..]));
    assert!(stderr.contains("without profile-guided optimization"), "{stderr}");
}
