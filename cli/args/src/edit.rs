//! The arguments of `bossctl edit`.

use clap::Args;

/// The object to edit.
#[derive(Debug, Clone, Args)]
pub struct Edit {
    /// KIND NAME, or KIND/NAME
    #[arg(required = true, num_args = 1..=2, value_name = "KIND NAME")]
    pub references: Vec<String>,
}
