//! The Dockerfile front end: parses a Dockerfile, and plans its build. Pure: no I/O and no clock.
//!
//! The language is that of BuildKit. docs/workloads/builds.md lists the differences.

mod config;
mod error;
mod expand;
mod graph;
mod instruction;
mod lexer;
mod mode;
mod pattern;
mod planner;
mod stored_config;
#[cfg(test)]
mod tests;

pub use config::{Empty, Healthcheck, ImageConfig};
pub use error::Error;
pub use graph::{Access, Copy, CopySource, Mount, Operation, Plan, Run, Source, Stage, Step};
pub use mode::apply_mode;
pub use pattern::{Patterns, has_wildcards, matches, selects};
pub use planner::{ImageUse, Options, Planned};
pub use stored_config::{ReplacedVariable, StoredConfig};

use self::instruction::{Instruction, Keyword};

/// The maximum size of a Dockerfile.
pub const BYTES_MAX: usize = 1 << 20;
/// The maximum number of stages, which also limits the planner's recursion.
const STAGES_MAX: usize = 128;

/// A Dockerfile with valid syntax.
#[derive(Debug, Clone)]
pub struct Dockerfile {
    escape: char,
    /// The `ARG` instructions before the first `FROM`.
    globals: Vec<Instruction>,
    stages: Vec<ParsedStage>,
}

#[derive(Debug, Clone)]
struct ParsedStage {
    /// In lower case.
    name: Option<String>,
    from: Instruction,
    instructions: Vec<Instruction>,
}

impl Dockerfile {
    /// Parses a Dockerfile, and checks everything that does not depend on variables.
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.len() > BYTES_MAX {
            let limit = BYTES_MAX >> 10;
            return Err(format!("larger than {limit} KiB: move scripts into files").into());
        }
        let (escape, instructions) = lexer::read(text)?;
        let mut file = Self { escape, globals: Vec::new(), stages: Vec::new() };
        for instruction in instructions {
            let line = instruction.line;
            file.push(instruction).map_err(|error| error.at(line))?;
        }
        if file.stages.is_empty() {
            return Err("no FROM instruction: start with FROM IMAGE".into());
        }
        Ok(file)
    }

    fn push(&mut self, instruction: Instruction) -> Result<(), Error> {
        instruction.validate()?;
        let is_full = self.stages.len() == STAGES_MAX;
        match (instruction.keyword, self.stages.last_mut()) {
            (Keyword::From, _) if is_full => {
                return Err(format!("more than {STAGES_MAX} stages: split the Dockerfile").into());
            }
            (Keyword::From, _) => {
                let name = instruction.args.get(2).map(|name| stage_name(name)).transpose()?;
                self.stages.push(ParsedStage { name, from: instruction, instructions: Vec::new() });
            }
            (_, Some(stage)) => stage.instructions.push(instruction),
            (Keyword::Arg, None) => self.globals.push(instruction),
            (_, None) => return Err("only ARG may come before the first FROM".into()),
        }
        Ok(())
    }
}

fn stage_name(name: &str) -> Result<String, Error> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_valid {
        return Err(Error::invalid("stage name", name, "a letter, then letters, digits and -_."));
    }
    Ok(name.to_ascii_lowercase())
}
