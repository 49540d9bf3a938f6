//! The arguments of `bossctl image`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// The subcommands of `bossctl image`.
#[derive(Debug, Subcommand)]
pub enum Image {
    /// List the namespace's built images and the images on nodes
    #[command(alias = "list")]
    Ls(ListImages),
    /// Import images to nodes from a `docker save` archive or an OCI layout
    Import(ImportImages),
    /// Pull an image on nodes
    Pull(PullImage),
    /// Index images, so that sandboxes start from them on any node without a pull
    Prepare(PrepareImages),
    /// Remove or untag images
    Rm(RemoveImages),
    /// Remove unused images: the untagged ones, or all
    Prune(PruneImages),
}

/// The nodes that an image command applies to.
#[derive(Debug, Clone, Default, Args)]
pub struct NodeSelection {
    /// Nodes, separated by commas [default: all ready nodes]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub node: Vec<String>,
    /// Use only nodes of this platform: linux/amd64 or linux/arm64
    #[arg(long, value_name = "PLATFORM", value_parser = boss_client::platform::architecture, conflicts_with = "node")]
    pub platform: Option<String>,
}

/// The arguments of `bossctl image ls`.
#[derive(Debug, Args)]
pub struct ListImages {
    /// List the short image names that BoxRun's API accepts instead
    #[arg(long, conflicts_with_all = ["node", "platform"])]
    pub aliases: bool,
    /// The nodes to query.
    #[command(flatten)]
    pub selection: NodeSelection,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: super::ReportFormat,
}

/// The arguments of `bossctl image import`.
#[derive(Debug, Args)]
pub struct ImportImages {
    /// The archive, compressed or not, or the directory of an OCI layout; `-` for standard input
    #[arg(value_name = "FILE")]
    pub archive: PathBuf,
    /// Tag for the image, instead of those in the archive; may be repeated
    #[arg(long, value_name = "IMAGE")]
    pub name: Vec<String>,
    /// The nodes to import to.
    #[command(flatten)]
    pub selection: NodeSelection,
}

/// The arguments of `bossctl image pull`.
#[derive(Debug, Args)]
pub struct PullImage {
    /// Image reference, as in Docker: debian, user/app:1, host:5000/app@sha256:...
    pub image: String,
    /// The nodes to pull on.
    #[command(flatten)]
    pub selection: NodeSelection,
}

/// The arguments of `bossctl image prepare`.
#[derive(Debug, Args)]
pub struct PrepareImages {
    /// Images in a registry, imported images, or built images of the namespace
    #[arg(value_name = "IMAGE", required_unless_present = "filename")]
    pub images: Vec<String>,
    /// File with one image on each line, or `-` for standard input; may be repeated
    #[arg(short, long, value_name = "FILE")]
    pub filename: Vec<PathBuf>,
    /// Nodes that divide the images among them, separated by commas [default: the first with room]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub node: Vec<String>,
}

/// The arguments of `bossctl image rm`.
#[derive(Debug, Args)]
pub struct RemoveImages {
    /// A name, a digest, or at least six digits of one
    #[arg(required = true, value_name = "IMAGE")]
    pub images: Vec<String>,
    /// The nodes to remove from.
    #[command(flatten)]
    pub selection: NodeSelection,
}

/// The arguments of `bossctl image prune`.
#[derive(Debug, Args)]
pub struct PruneImages {
    /// Remove tagged images, too: they are pulled again when needed, but imported ones are lost
    #[arg(short, long)]
    pub all: bool,
    /// Remove the namespace's build cache instead; built images stay
    #[arg(long, conflicts_with_all = ["all", "node"])]
    pub build_cache: bool,
    /// The nodes to prune.
    #[command(flatten)]
    pub selection: NodeSelection,
}
