//! `make production` reads its profile with a tool of the compiler's own LLVM, or says which one it lacks. The programs around the
//! script are stand-ins: only what it makes of their answers counts.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Command, Output},
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/profile");
/// The build that would come next.
const BUILDS: i32 = 77;

fn program(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().expect("it is in a folder")).expect("the folder is ours");
    fs::write(path, format!("#!/bin/sh\n{text}\n")).expect("the folder is ours");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("the file is ours");
}

/// With a compiler of LLVM 22, another tool on the PATH, and what the compiler brings along.
fn run(of_compiler: Option<&str>) -> Output {
    let dir = tempfile::tempdir().expect("there is room");
    let tools = dir.path().join("bin");
    let sysroot = dir.path().join("sysroot");
    fs::create_dir_all(&sysroot).expect("the folder is ours");
    let answers =
        format!("[ \"$1\" = -vV ] && echo 'LLVM version: 22.1.2' || echo {}", sysroot.display());
    program(&tools.join("rustc"), &answers);
    program(&tools.join("cargo"), &format!("exit {BUILDS}"));
    program(&tools.join("llvm-profdata"), "echo 'Debian LLVM version 14.0.6'");
    if let Some(version) = of_compiler {
        let tool = sysroot.join("lib/rustlib/host/bin/llvm-profdata");
        program(&tool, &format!("echo 'LLVM version {version}-rust-1.95.0-stable'"));
    }
    let path = format!("{}:{}", tools.display(), env::var("PATH").unwrap_or_default());
    Command::new(SCRIPT)
        .args(["host", "profile"])
        .env("PATH", path)
        .env("CARGO_TARGET_DIR", dir.path())
        .env_remove("LLVM_PROFDATA")
        .output()
        .expect("the script can be run")
}

#[test]
fn the_compilers_own_tool_comes_before_others() {
    let output = run(Some("22.1.2"));
    assert_eq!(output.status.code(), Some(BUILDS), "{output:?}");
}

#[test]
fn a_tool_of_another_version_is_named_before_anything_is_built() {
    let output = run(None);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    for word in ["LLVM 14", "LLVM 22", "rustup component add llvm-tools", "LLVM_PROFDATA"] {
        assert!(said.contains(word), "{word} is missing: {said}");
    }
}
