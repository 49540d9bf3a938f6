//! Runs the README's examples on a development cluster that has no route to any other host. Local
//! archives replace the images that the examples would pull.

use std::path::{Path, PathBuf};

use boss_chaos_tests::{
    binaries, bossctl_run::Bossctl, criu, kubernetes_clients::Clients, process::Exit, requirements,
    run_dir::RunDir,
};

use super::{
    machines::Machines,
    page::{Step, WORKSTATION},
};

/// Relative to the manual's directory.
const README: &str = "../README";

/// Installs the README's prerequisites and creates the cluster, with long election timeouts for
/// busy hosts.
const INSTALL: &str = r#"set -e
ln -s "$tools/clients/bin/kubectl" /usr/local/bin/kubectl
ln -s "$tools/clients/bin/helm4" /usr/local/bin/helm
ln -s "$tools/clients/bin/python" /usr/local/bin/python3
export PYTHONDONTWRITEBYTECODE=1 BOSS_DETECT_PROVIDERS=false
(cd "$checkout/python" && python3 -c 'import sys, hatchling.build as b; b.build_wheel(sys.argv[1])' "$HOME")
export PYTHONPATH=$(echo "$HOME"/*.whl)
bossctl dev init
sed -i 's/^profile = .*/profile = "slow-disk"/' .boss/dev/servers/*/server.toml
cat >> .boss/dev/nodes/node-1/node.toml <<END
[providers.microvm]
accelerator = "emulation"
[providers.wasm]
program = "$wasm"
END
"#;
/// The startup commands. They are separate so that each has its own timeout.
const START: [&str; 5] = [
    "bossctl dev up --detach",
    r#"bossctl image import --name python:3.12 "$tools/python.tar""#,
    r#"bossctl image import --name nginx:stable "$tools/servers.tar""#,
    "bossctl serve > e2b.env 2> serve.log & until grep -qs BOXRUN_PORT e2b.env; do sleep 0.1; done",
    "until [ $(bossctl get sandboxclasses | grep -cE '^(microvm|wasm) .* 1/1 ') = 2 ]; do sleep 0.5; done",
];

/// Runs a command on the workstation, which must succeed.
pub(super) async fn shell(machines: &Machines, command: &str) -> Result<(), String> {
    let step = Step {
        line: 0,
        machine: WORKSTATION.to_owned(),
        command: command.to_owned(),
        output: Vec::new(),
    };
    match machines.run(&step).await {
        (Exit::Code(0), _) => Ok(()),
        (exit, printed) => Err(format!("{command}\nexited with {exit:?}:\n{printed}")),
    }
}

async fn run_examples(machines: &Machines, wasm: &Path) -> Result<(), String> {
    let tools = binaries::find_tool("tools/python.tar").with_file_name("");
    let checkout = super::docs_dir().join("..");
    let tools = tools.display();
    let checkout = checkout.display();
    let wasm = wasm.display();
    let paths = format!("export tools='{tools}' checkout='{checkout}' wasm='{wasm}'");
    shell(machines, &format!("{paths}\n{INSTALL}")).await?;
    for command in START {
        shell(machines, command).await?;
    }
    // The first line of each Python block is a comment with the name of its file.
    for block in super::read_page(README).split("```python\n# ").skip(1) {
        let (name, rest) = block.split_once('\n').ok_or("a Python block is empty")?;
        let (program, _) = rest.split_once("```").ok_or("a Python block is not terminated")?;
        shell(machines, &format!("cat > {name} <<'END'\n{program}END")).await?;
    }
    // Kernel releases are numbers, which the comparison with the page ignores.
    match super::run_page(README, machines).await?.as_slice() {
        [container, microvm, ..] if container.lines().last() != microvm.lines().last() => Ok(()),
        outputs => Err(format!("the microVM uses the host's kernel: {outputs:?}")),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_opening_example_works_with_a_container() {
    if !requirements::are_met(&[]) {
        return;
    }
    let Some(criu) = criu::program() else { return };
    let run = RunDir::create().expect("the run directory can be created");
    let script =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/manual/opening-example.sh");
    let readme = super::docs_dir().join(format!("{README}.md"));
    let programs = binaries::find("bossctl").expect("the binary is built").with_file_name("");
    let mut args = ["--net", "--mount", "bash"].map(PathBuf::from).to_vec();
    args.extend([script, readme, criu, programs]);
    let unshare = Bossctl::with_config(run.path(), &run.path().join("config"))
        .with_program("/usr/bin/unshare".into(), Vec::new());
    unshare.succeed(&args).await;
}

mod long {
    use boss_chaos_tests::{net, vms};

    use super::*;

    #[test]
    fn the_examples_print_what_the_readme_shows() {
        if !vms::can_run() || !Clients::are_installed() {
            return;
        }
        let Some(wasm) = binaries::find_wasm() else { return };
        let mut run = RunDir::create().expect("a directory can be created");
        let outcome = net::in_new_namespaces(async || {
            let machines = Machines::create(&run).await.expect("root can create machines");
            let outcome = run_examples(&machines, &wasm).await;
            let stopped = shell(&machines, "bossctl dev down").await;
            outcome.and(stopped)
        });
        crate::manual::remove_cgroups(&run, "desk/home/.boss/dev");
        if let Err(problem) = outcome.expect("root can create a network namespace") {
            run.keep();
            panic!("{problem}");
        }
    }
}
