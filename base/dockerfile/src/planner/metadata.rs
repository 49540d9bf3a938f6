//! The instructions that change only variables or the image configuration.

use super::{ENTRY_BYTES, Planner, StageState, values};
use crate::{
    Empty, Error, Healthcheck,
    instruction::{Instruction, Keyword},
};

impl Planner<'_> {
    pub(super) fn set_metadata(
        &self,
        instruction: &Instruction,
        state: &mut StageState,
    ) -> Result<(), Error> {
        let scope = self.scope(&state.variables);
        // All arguments see the variables from before the instruction.
        let expanded =
            || instruction.args.iter().map(|arg| scope.expand(arg)).collect::<Result<Vec<_>, _>>();
        match instruction.keyword {
            Keyword::Arg => self.declare(instruction, &mut state.variables)?,
            Keyword::Env => {
                for [name, value] in expanded()?.as_chunks().0 {
                    self.budget.spend(state.config.env.len())?;
                    state.set_env(name.clone(), value.clone());
                }
            }
            Keyword::Label => {
                for [name, value] in expanded()?.as_chunks().0 {
                    state.config.labels.insert(name.clone(), value.clone());
                }
            }
            Keyword::Cmd => {
                state.config.cmd = command(instruction, state);
                state.has_own_cmd = true;
            }
            Keyword::Entrypoint => {
                state.config.entrypoint = command(instruction, state);
                if !state.has_own_cmd {
                    state.config.cmd.clear();
                }
            }
            Keyword::Expose => {
                for word in expanded()?.join(" ").split_whitespace() {
                    let ports = values::ports(word)?;
                    self.budget.spend(ports.len() * ENTRY_BYTES)?;
                    state
                        .config
                        .exposed_ports
                        .extend(ports.into_iter().map(|port| (port, Empty {})));
                }
            }
            Keyword::Volume => {
                for path in expanded()? {
                    if path.trim().is_empty() {
                        return Err(Error::invalid("volume", &path, "a path"));
                    }
                    state.config.volumes.insert(path.trim().to_owned(), Empty {});
                }
            }
            Keyword::Healthcheck => state.config.healthcheck = Some(healthcheck(instruction)?),
            Keyword::Onbuild => state.config.on_build.push(instruction.with_heredocs()),
            Keyword::Shell => state.config.shell.clone_from(&instruction.args),
            Keyword::Stopsignal => state.config.stop_signal = values::signal(expanded()?.concat())?,
            Keyword::User => state.config.user = expanded()?.concat(),
            Keyword::Maintainer
            | Keyword::From
            | Keyword::Add
            | Keyword::Copy
            | Keyword::Run
            | Keyword::Workdir => {}
        }
        Ok(())
    }
}

fn command(instruction: &Instruction, state: &StageState) -> Vec<String> {
    if instruction.is_json {
        instruction.args.clone()
    } else {
        state.with_shell(instruction.args.concat())
    }
}

fn healthcheck(instruction: &Instruction) -> Result<Healthcheck, Error> {
    let mut test = instruction.args.clone();
    if test.len() > 1 && !instruction.is_json {
        "CMD-SHELL".clone_into(&mut test[0]);
    }
    let duration = |flag| values::nanoseconds(flag, instruction.flag(flag));
    Ok(Healthcheck {
        test,
        interval: duration("interval")?,
        timeout: duration("timeout")?,
        start_period: duration("start-period")?,
        start_interval: duration("start-interval")?,
        retries: values::number("retries", instruction.flag("retries"))?.into(),
    })
}
