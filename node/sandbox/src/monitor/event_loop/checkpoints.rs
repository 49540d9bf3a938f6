//! The event loop's part in saving and restoring a container.

use std::io;

use super::{EventLoop, READ_BYTES};
use crate::{
    checkpoint::{Purpose, SaveRequest},
    logs::record::Stream,
    monitor::{
        child_stdio::{SavedStdio, StreamOwner},
        pid_one::PidOne,
        pod_checkpoint,
        restore::Restored,
        save::{self, SavedStreams, Source},
        time, tree, vfork,
    },
};

impl EventLoop<'_> {
    /// Takes over the processes of a restored container.
    pub(in crate::monitor) fn continue_restored(&mut self, restored: Restored) {
        let Restored { main, others, released, template } = restored;
        self.processes.continue_main(main);
        for process in others {
            self.processes.continue_process(process, self.plan);
        }
        self.programs.discard_output(released);
        self._template = Some(template);
    }

    /// Saves the frozen container. The monitor serves no other request meanwhile.
    pub(super) fn checkpoint(&mut self, request: &SaveRequest, peer_id: u64) -> io::Result<()> {
        let mut saved = self.save(request);
        if saved.is_err() {
            let _ = request.checkpoint.discard();
        } else if let Some(pod) = &request.pod {
            saved = pod_checkpoint::wait_for_pod(pod, self.server, peer_id);
        }
        match request.purpose {
            Purpose::Hibernation if saved.is_ok() => {
                self.is_hibernated = true;
                self.processes.forget_running();
                self.shutdown.stop(time::boottime(), std::time::Duration::ZERO);
                tree::kill_all(&self.plan.cgroups);
                // On cgroup v1, a frozen process survives SIGKILL.
                let _ = request.freezer.thaw();
                return saved;
            }
            // A new agent has thawed the container too early: CRIU freezes it again at its end.
            Purpose::Snapshot { thaws: true } if self.server.has_hung_up(peer_id) => {
                let _ = request.freezer.thaw();
            }
            Purpose::Hibernation | Purpose::Snapshot { .. } => {}
        }
        self.server.end_busy();
        saved
    }

    fn save(&mut self, request: &SaveRequest) -> io::Result<()> {
        vfork::wait_for_children(&request.freezer, &self.plan.cgroups)?;
        self.reap()?;
        let stopping = || io::Error::other("the container is stopping");
        if self.shutdown.has_begun() || self.main_exit.is_some() {
            return Err(stopping());
        }
        let (_, root) = save::container_of(self.plan)?;
        let identity = self.programs.identity().ok_or_else(stopping)?.clone();
        let terminals = self.programs.terminals().ok_or_else(stopping)?.try_clone()?;
        let container =
            StreamOwner { terminals: &terminals, first_host_id: root.users.unwrap_or(0) };

        let mut buffer = vec![0; READ_BYTES];
        self.drain(&mut buffer);
        self.server.notify_log_followers();
        let outputs: Vec<_> = self.pipes.iter().map(|pipe| (pipe.stream, &pipe.file)).collect();
        let is_hibernation = request.purpose == Purpose::Hibernation;
        let processes = self.processes.save(
            &outputs,
            &mut self.programs,
            container,
            is_hibernation,
            &mut buffer,
        )?;
        let describe = |output| SavedStdio::describe([(Stream::Stdout, output)], None, container);
        let released = self.programs.released().iter().map(describe).collect::<io::Result<_>>()?;

        let (root, has_init) = match &self.pid_one {
            PidOne::Init(init) => (init.pid(), true),
            PidOne::Unmanaged | PidOne::Shared { .. } => (self.main, false),
        };
        pod_checkpoint::prepare_save(self.plan, root, request)?;
        let source = Source { plan: self.plan, root, has_init, identity };
        source.save(request, SavedStreams { processes, released }, self.server)
    }
}
