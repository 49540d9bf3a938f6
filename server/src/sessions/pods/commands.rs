//! `boss.v1.Commands`: checks permission and request, and passes the call to the pod's node. Keeps nothing.

use boss_proto::{
    commands::frame,
    limits::{
        COMMAND_ID_LEN_MAX, COMMAND_INPUT_BYTES_MAX, COMMAND_LABELS_BYTES_MAX, REQUEST_BYTES_MAX,
    },
    v1::{
        Command, CommandResponse, CommandSpec, ContainerRef, ControlCommandRequest,
        ControlCommandResponse, ExecOptions, ExecStart, FollowCommandRequest, GetCommandRequest,
        ListCommandsRequest, NodeCommandRequest, NodeCommandResponse, StartCommandRequest,
        command_response::Body as Said, commands_server::Commands,
        node_command_request::Body as Asked, node_command_response::Body as Answer,
    },
};
use futures_util::{StreamExt, TryStreamExt, future::ready, stream};
use tonic::{Request, Response, Status};

use super::{
    Allowed, Answers, Caller, PodsService, SIGNAL_MAX, Wanted, check_command, exec_options,
    node_calls::{Frames, pod_of, refusal},
};
use crate::{audit::Subject, error::Error, sessions::rights::until_lost};

/// Records are there until the pod is deleted, and a retried start is to find them.
const WANTED: Wanted = Wanted { part: "exec", runs: false };

#[tonic::async_trait]
impl Commands for PodsService {
    type StartStream = Answers<CommandResponse>;
    type FollowStream = Answers<CommandResponse>;
    type ListStream = Answers<Command>;

    async fn start(
        &self,
        request: Request<StartCommandRequest>,
    ) -> Result<Response<Self::StartStream>, Status> {
        // Arguments may be secrets.
        Subject::tell(&request, |start| {
            let spec = start.spec.as_ref();
            let program = spec.and_then(|spec| spec.args.first()).map_or("", String::as_str);
            let subject = format!("{} {program}", subject(start.target.as_ref(), &start.id));
            match spec.map_or("", |spec| &spec.user) {
                "" => subject,
                user => format!("{subject} as {user}"),
            }
        });
        let (caller, mut start) = (Caller::of(&request)?, request.into_inner());
        let target = start.target.get_or_insert_default();
        let allowed = self.allow_in(caller, target).await?;
        let (spec, exec_env) = (start.spec.get_or_insert_default(), self.exec_env(&allowed));
        check_id(&start.id)?;
        check_spec(spec, &exec_env)?;
        if !spec.user.is_empty() {
            self.allow_user(&allowed, &target.container, &spec.user)?;
        }
        let pairs = exec_env.iter().filter_map(|variable| variable.split_once('='));
        let exec_env = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let request = NodeCommandRequest { body: Some(Asked::Start(start)), exec_env };
        let responses = self.ask_node(&allowed, &request).await?;
        Ok(self.while_allowed(allowed, responses))
    }

    async fn follow(
        &self,
        request: Request<FollowCommandRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        Subject::tell(&request, |follow| subject(follow.target.as_ref(), &follow.id));
        let (caller, mut follow) = (Caller::of(&request)?, request.into_inner());
        let allowed = self.allow_in(caller, follow.target.get_or_insert_default()).await?;
        check_id(&follow.id)?;
        let responses = self.ask_node(&allowed, &plain(Asked::Follow(follow))).await?;
        Ok(self.while_allowed(allowed, responses))
    }

    async fn get(&self, request: Request<GetCommandRequest>) -> Result<Response<Command>, Status> {
        Subject::tell(&request, |get| subject(get.target.as_ref(), &get.id));
        let (caller, mut get) = (Caller::of(&request)?, request.into_inner());
        let allowed = self.allow_in(caller, get.target.get_or_insert_default()).await?;
        check_id(&get.id)?;
        let mut records = records(self.ask_node(&allowed, &plain(Asked::Get(get))).await?);
        let missing = || Error::Unavailable("the node has sent no record".to_owned());
        Ok(Response::new(records.try_next().await?.ok_or_else(missing)?))
    }

    async fn list(
        &self,
        request: Request<ListCommandsRequest>,
    ) -> Result<Response<Self::ListStream>, Status> {
        Subject::tell(&request, |list| subject(list.target.as_ref(), "*"));
        let (caller, mut list) = (Caller::of(&request)?, request.into_inner());
        let allowed = self.allow_in(caller, list.target.get_or_insert_default()).await?;
        let responses = self.ask_node(&allowed, &plain(Asked::List(list))).await?;
        Ok(self.while_allowed(allowed, records(responses)))
    }

    async fn control(
        &self,
        request: Request<ControlCommandRequest>,
    ) -> Result<Response<ControlCommandResponse>, Status> {
        Subject::tell(&request, |control| {
            let subject = subject(control.target.as_ref(), &control.id);
            match control.signal {
                0 => format!("{subject} input of {} bytes", control.input.len()),
                signal => format!("{subject} signal {signal}"),
            }
        });
        let (caller, mut control) = (Caller::of(&request)?, request.into_inner());
        let target = control.target.get_or_insert_default();
        let allowed = self.allow_in(caller, target).await?;
        check_control(&control)?;
        let _empty = self.ask_node(&allowed, &plain(Asked::Control(control))).await?;
        Ok(Response::new(ControlCommandResponse {}))
    }
}

impl PodsService {
    /// Names the container that is meant.
    pub(super) async fn allow_in(
        &self,
        caller: Caller,
        target: &mut ContainerRef,
    ) -> Result<Allowed, Error> {
        self.allow(caller, &pod_of(target), &mut target.container, WANTED).await
    }

    pub(super) fn while_allowed<T: Send + 'static>(
        &self,
        allowed: Allowed,
        answers: Answers<T>,
    ) -> Response<Answers<T>> {
        Response::new(until_lost(self.sessions.tasks(), self.lost(allowed.rights), answers))
    }

    /// Waits for the node's first answer, so that a refusal is the status of the call itself.
    async fn ask_node(
        &self,
        allowed: &Allowed,
        request: &NodeCommandRequest,
    ) -> Result<Answers<CommandResponse>, Status> {
        let socket = self.call_node(allowed, "commands", frame(request)).await?;
        // A record has all that its start has said.
        let frames = Frames::new(socket, REQUEST_BYTES_MAX);
        let rest = stream::try_unfold(frames, |mut frames| async move {
            loop {
                match frames.next::<NodeCommandResponse>().await?.body {
                    Some(Answer::Response(response)) => return Ok(Some((response, frames))),
                    Some(Answer::Failure(failure)) => return Err(refusal(failure)),
                    Some(Answer::End(_)) => return Ok(None),
                    // Of a newer agent.
                    None => {}
                }
            }
        });
        let mut rest = rest.boxed().fuse();
        let first = rest.try_next().await?;
        Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
    }
}

fn plain(asked: Asked) -> NodeCommandRequest {
    NodeCommandRequest { body: Some(asked), ..NodeCommandRequest::default() }
}

fn records(responses: Answers<CommandResponse>) -> Answers<Command> {
    let record = |response: CommandResponse| match response.body {
        Some(Said::Command(command)) => ready(Ok(Some(command))),
        _ => ready(Ok(None)),
    };
    responses.try_filter_map(record).boxed()
}

fn subject(target: Option<&ContainerRef>, id: &str) -> String {
    format!("{} command {id}", pod_of(target.unwrap_or(&ContainerRef::default())))
}

fn check_id(id: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if (1..=COMMAND_ID_LEN_MAX).contains(&id.len()) && id.bytes().all(is_allowed) {
        return Ok(());
    }
    let hint = format!("use 1 to {COMMAND_ID_LEN_MAX} letters, digits, dashes and underscores");
    Err(Error::invalid("id", "is not a valid command id", hint))
}

/// By the rules of exec.
fn check_spec(spec: &CommandSpec, exec_env: &[String]) -> Result<(), Error> {
    let bytes: usize = spec.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > COMMAND_LABELS_BYTES_MAX {
        let problem = format!("have {bytes} bytes, the limit is {COMMAND_LABELS_BYTES_MAX}");
        return Err(Error::invalid("spec.labels", problem, "use fewer or shorter ones"));
    }
    let options = ExecOptions {
        env: [exec_env, &spec.env[..]].concat(),
        working_dir: spec.working_dir.clone(),
        user: spec.user.clone(),
        background: false,
    };
    let exec =
        ExecStart { command: spec.args.clone(), options: Some(options), ..ExecStart::default() };
    check_command(&exec).and_then(|()| exec_options::check(&exec)).map_err(|mut error| {
        if let Error::Invalid { field, .. } = &mut error {
            *field = field.replace("start.command", "spec.args").replace("start.options", "spec");
        }
        error
    })
}

fn check_control(control: &ControlCommandRequest) -> Result<(), Error> {
    check_id(&control.id)?;
    if control.input.len() > COMMAND_INPUT_BYTES_MAX {
        let problem = format!("has more than {COMMAND_INPUT_BYTES_MAX} bytes");
        return Err(Error::invalid("input", problem, "send it in several calls"));
    }
    if control.signal > SIGNAL_MAX {
        let hint = format!("name one from 1 to {SIGNAL_MAX}");
        return Err(Error::invalid("signal", format!("{} is no signal", control.signal), hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(checked: Result<(), Error>) -> Option<String> {
        checked.err().map(|error| error.to_string().split(':').next().unwrap().to_owned())
    }

    #[test]
    fn requests_are_taken_at_each_limit_and_refused_by_their_field_above_it() {
        for more in [0, 1] {
            let refused = |name: &str| (more == 1).then(|| name.to_owned());
            assert_eq!(field(check_id(&"a".repeat(COMMAND_ID_LEN_MAX + more))), refused("id"));
            let labels = [(String::new(), "x".repeat(COMMAND_LABELS_BYTES_MAX + more))].into();
            let spec = CommandSpec { args: vec!["true".into()], labels, ..CommandSpec::default() };
            assert_eq!(field(check_spec(&spec, &[])), refused("spec.labels"));
            let input = vec![0; COMMAND_INPUT_BYTES_MAX + more].into();
            let control = ControlCommandRequest { id: "a".into(), input, ..Default::default() };
            assert_eq!(field(check_control(&control)), refused("input"));
        }
        for id in ["", "..", "a/b", "a b"] {
            assert!(check_id(id).is_err(), "{id}");
        }
        assert_eq!(field(check_spec(&CommandSpec::default(), &[])).unwrap(), "spec.args");
    }
}
