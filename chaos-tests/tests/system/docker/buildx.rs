//! Tests builds by clients that have buildx. The tool `harnesses` has the devcontainers CLI.

use boss_base::skip;
use boss_chaos_tests::{binaries, docker::Docker};

const BUILDX: &str = "tools/buildkit/docker-buildx";

fn run_class(name: &str) {
    if !binaries::has_tool(BUILDX) {
        return skip::missing("buildx is not installed: run `make deps`");
    }
    let buildx = binaries::find_tool(BUILDX).display().to_string();
    Docker::test(async |docker| {
        docker.python.succeed(&["-B", &super::script("buildx.py"), &buildx, name]).await;
    });
}

#[test]
fn buildx_builds_with_contexts_and_secrets() {
    run_class("Buildx");
}

mod long {
    #[test]
    fn compose_and_the_devcontainers_cli_build_when_buildx_is_installed() {
        super::run_class("Clients");
    }
}
