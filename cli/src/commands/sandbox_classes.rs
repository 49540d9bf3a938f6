//! `bossctl get sandboxclasses`: where each class can run now. It is a computed view, not a kind.

use boss_proto::{defaults, intent::SandboxClass, manifest, v1::SandboxClassStatus};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, Format, Layout},
    terminal,
};

const ACTION: &str = "cannot list sandboxclasses";
const HEADERS: [&str; 8] =
    ["CLASS", "PROVIDER", "RUNTIME", "ISOLATION", "NODES", "START", "UNAVAILABLE", "AVAILABLE ON"];

/// Returns whether the command line requests sandbox classes.
pub(super) fn is_requested(args: &args::Get) -> bool {
    args.references.first().is_some_and(|word| is_resource_name(word))
}

pub(super) fn is_resource_name(word: &str) -> bool {
    matches!(&*word.to_ascii_lowercase(), "sandboxclasses" | "sandboxclass")
}

/// Describes the classes, for `bossctl explain`.
pub(super) fn description() -> String {
    let classes = [
        (SandboxClass::Container, "a container image, on the node's kernel"),
        (SandboxClass::Microvm, "a container image, with its own kernel"),
        (SandboxClass::Vm, "a disk image or a container image"),
        (SandboxClass::Wasm, "a WebAssembly module or component"),
        (SandboxClass::Process, "a program on the node"),
        (SandboxClass::Remote, "a container in another cluster"),
    ];
    let rows = classes.map(|(class, runs)| {
        vec![class.to_string(), defaults::isolation_of(class).to_string(), runs.to_owned()]
    });
    format!(
        "DESCRIPTION: The kind of sandbox that a pod selects with spec.sandboxClass. Classes are \
         built in; `bossctl get sandboxclasses` shows where each can run.\n\n{}",
        output::plain(&["CLASS", "MINIMUM ISOLATION", "RUNS"], &rows)
    )
}

pub(super) async fn run(args: &args::Get, session: &Session) -> Result<Exit, Failure> {
    let is_selected = !args.selection.labels.is_empty() || !args.selection.fields.is_empty();
    let format = match args.output {
        Layout::Format(format) if !args.watch && !is_selected && args.at.is_none() => format,
        _ => {
            let reason =
                "sandbox classes are computed, and do not support watches, selectors or templates";
            return Err(
                Failure::bad_input(ACTION, reason).with_hint("use -o table, wide, json or yaml")
            );
        }
    };
    let mut response = terminal::with_spinner("querying", session.client.sandbox_classes())
        .await
        .map_err(|error| Failure::from_client(ACTION, &error))?;
    let names = args.references.get(1..).unwrap_or_default();
    if let Some(name) =
        names.iter().find(|name| !response.items.iter().any(|item| item.class == **name))
    {
        let failure = Failure::new(Exit::NotFound, ACTION, format!("class {name:?} not found"));
        return Err(failure.with_hint("bossctl get sandboxclasses"));
    }
    response.items.retain(|item| names.is_empty() || names.contains(&item.class));
    terminal::print(&match format {
        Format::Json => format!("{:#}\n", serde_json::json!(response)),
        Format::Yaml => manifest::value_to_yaml(&serde_json::json!(response)),
        Format::Name => {
            let mut classes: Vec<_> = response.items.iter().map(|item| &item.class).collect();
            classes.dedup();
            classes
                .iter()
                .map(|class| ["sandboxclasses/", &output::clean(class), "\n"].concat())
                .collect()
        }
        Format::Table | Format::Wide => {
            let is_wide = format == Format::Wide;
            let rows: Vec<_> = response
                .items
                .iter()
                .map(|item| row(item, response.nodes_total, is_wide))
                .collect();
            let table = output::plain(&HEADERS[..HEADERS.len() - usize::from(!is_wide)], &rows);
            table.split_inclusive('\n').skip(usize::from(args.no_headers)).collect()
        }
    });
    Ok(Exit::Ok)
}

fn row(item: &SandboxClassStatus, total: u32, is_wide: bool) -> Vec<String> {
    let unavailable = item.unavailable.iter().map(|group| {
        let is_named = !group.nodes.is_empty() && (is_wide || group.count == 1);
        let nodes = match group.count {
            _ if is_named => group.nodes.join(","),
            1 => "1 node".to_owned(),
            count => format!("{count} nodes"),
        };
        format!("{nodes}: {}", group.reason)
    });
    let mut cells = vec![
        item.class.clone(),
        item.provider.clone(),
        item.runtime_classes.join(","),
        item.isolation.clone(),
        format!("{}/{total}", item.nodes_available),
        if item.start_ms > 0.0 { format!("{:.0}ms", item.start_ms.ceil()) } else { String::new() },
        unavailable.collect::<Vec<_>>().join("; "),
    ];
    cells.extend(is_wide.then(|| item.nodes.join(",")));
    cells
}
