//! The `boss.v1.Commands` service: authorizes and validates each request and passes it to the pod's
//! node. Stateless.

use std::time::Duration;

use boss_client::tunnel::{Frames, frame_message};
use boss_proto::{
    commands::{MAIN_PROCESS_ID, is_process_id},
    key::Key,
    kind::Kind,
    limits::{
        COMMAND_ID_LEN_MAX, COMMAND_INPUT_BYTES_MAX, COMMAND_LABELS_BYTES_MAX, REQUEST_BYTES_MAX,
    },
    v1::{
        Command, CommandResponse, CommandSpec, ContainerRef, ControlCommandRequest,
        ControlCommandResponse, FollowCommandRequest, GetCommandRequest, GetPauseRequest,
        GetPauseResponse, ListCommandsRequest, NodeCommandRequest, NodeCommandResponse,
        StartCommandRequest, command_response::Body as ResponseBody, commands_server::Commands,
        node_command_request::Body as NodeRequestBody,
        node_command_response::Body as NodeResponseBody,
    },
};
use boss_server_access::{audit::Subject, error::Error};
use futures_util::{StreamExt, TryStreamExt, future::ready, stream};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{
    ATTACH, AuthorizedPod, Caller, FILES, PodsService, ResponseStream, SIGNAL_MAX, exec_options,
    node_calls::{failure_to_status, interrupted, pod_of},
    read_start,
};
use crate::access::relay_until_revoked;

/// The longest delay before streamed input is offered again to a command that had no room for it.
const INPUT_DELAY_MAX: Duration = Duration::from_millis(100);

#[boss_service::grpc_service]
impl Commands for PodsService {
    type StartStream = ResponseStream<CommandResponse>;
    type FollowStream = ResponseStream<CommandResponse>;
    type StreamControlStream = ResponseStream<ControlCommandResponse>;
    type ListStream = ResponseStream<Command>;

    async fn start(
        &self,
        request: Request<StartCommandRequest>,
    ) -> Result<Response<Self::StartStream>, Status> {
        // Arguments may be secrets.
        Subject::set(&request, |start| {
            let spec = start.spec.as_ref();
            let program = spec.and_then(|spec| spec.args.first()).map_or("", String::as_str);
            let subject = format!("{} {program}", audit_subject(start.target.as_ref(), &start.id));
            match spec.map_or("", |spec| &spec.user) {
                "" => subject,
                user => format!("{subject} as {user}"),
            }
        });
        let caller = Caller::from_request(&request)?;
        let mut start = request.into_inner();
        let target = start.target.get_or_insert_default();
        let authorized = self.authorize_target(caller, target).await?;
        let spec = start.spec.get_or_insert_default();
        let exec_env = self.exec_env(&authorized);
        check_id(&start.id)?;
        check_spec(spec, &exec_env)?;
        if !spec.user.is_empty() {
            self.authorize_user(&authorized, &target.container, &spec.user)?;
        }
        let exec = super::webhooks::Connection::Exec {
            container: &target.container,
            command: &spec.args,
            tty: spec.terminal.is_some(),
        };
        self.check_webhooks(&authorized, exec).await?;
        let pairs = exec_env.iter().filter_map(|variable| variable.split_once('='));
        let exec_env = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let request = NodeCommandRequest { body: Some(NodeRequestBody::Start(start)), exec_env };
        let responses = self.send_to_node(&authorized, &request).await?;
        Ok(self.while_authorized(authorized, responses))
    }

    async fn follow(
        &self,
        request: Request<FollowCommandRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        Subject::set(&request, |follow| audit_subject(follow.target.as_ref(), &follow.id));
        let caller = Caller::from_request(&request)?.reconnecting(request.get_ref().is_reconnect);
        let mut follow = request.into_inner();
        let authorized = self
            .authorize_process(caller, follow.target.get_or_insert_default(), &follow.id)
            .await?;
        let responses =
            self.send_to_node(&authorized, &node_request(NodeRequestBody::Follow(follow))).await?;
        Ok(self.while_authorized(authorized, responses))
    }

    async fn get(&self, request: Request<GetCommandRequest>) -> Result<Response<Command>, Status> {
        Subject::set(&request, |get| audit_subject(get.target.as_ref(), &get.id));
        let caller = Caller::from_request(&request)?;
        let mut get = request.into_inner();
        let authorized =
            self.authorize_process(caller, get.target.get_or_insert_default(), &get.id).await?;
        let mut records = records(
            self.send_to_node(&authorized, &node_request(NodeRequestBody::Get(get))).await?,
        );
        let missing = || Error::Unavailable("the node sent no command record".to_owned());
        Ok(Response::new(records.try_next().await?.ok_or_else(missing)?))
    }

    async fn get_pause(
        &self,
        request: Request<GetPauseRequest>,
    ) -> Result<Response<GetPauseResponse>, Status> {
        let GetPauseRequest { namespace, name } = request.get_ref();
        let pod = Key::new(Kind::Pod, &**namespace, &**name);
        Subject::set(&request, |_| pod.to_string());
        let caller = Caller::from_request(&request)?;
        Ok(Response::new(GetPauseResponse {
            is_temporary: self.is_paused_temporarily(caller, pod).await?,
        }))
    }

    async fn list(
        &self,
        request: Request<ListCommandsRequest>,
    ) -> Result<Response<Self::ListStream>, Status> {
        Subject::set(&request, |list| audit_subject(list.target.as_ref(), "*"));
        let caller = Caller::from_request(&request)?;
        let mut list = request.into_inner();
        let authorized = self.authorize_target(caller, list.target.get_or_insert_default()).await?;
        let responses =
            self.send_to_node(&authorized, &node_request(NodeRequestBody::List(list))).await?;
        Ok(self.while_authorized(authorized, records(responses)))
    }

    async fn control(
        &self,
        request: Request<ControlCommandRequest>,
    ) -> Result<Response<ControlCommandResponse>, Status> {
        Subject::set(&request, |control| {
            let subject = audit_subject(control.target.as_ref(), &control.id);
            match control.signal {
                0 => format!("{subject} input of {} bytes", control.input.len()),
                signal => format!("{subject} signal {signal}"),
            }
        });
        let caller = Caller::from_request(&request)?;
        let mut control = request.into_inner();
        let target = control.target.get_or_insert_default();
        let authorized = self.authorize_process(caller, target, &control.id).await?;
        self.send_control(&authorized, control).await.map(Response::new)
    }

    async fn stream_control(
        &self,
        mut request: Request<Streaming<ControlCommandRequest>>,
    ) -> Result<Response<Self::StreamControlStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let first = read_start(request.get_mut(), Some).await?;
        let (mut target, id) = (first.target.clone().unwrap_or_default(), first.id.clone());
        Subject::set(&request, |_| format!("{} input", audit_subject(Some(&target), &id)));
        let authorized = self.authorize_process(caller, &mut target, &id).await?;
        let controls =
            stream::iter([Ok(first)]).chain(request.into_inner()).map_ok(move |control| {
                ControlCommandRequest { target: Some(target.clone()), id: id.clone(), ..control }
            });
        // An error ends the stream, so that no input overtakes the request that failed.
        let state = (self.clone(), authorized.clone(), controls.boxed());
        let responses =
            stream::try_unfold(state, |(service, authorized, mut controls)| async move {
                let Some(control) = controls.try_next().await? else {
                    return Ok::<_, Status>(None);
                };
                let mut delay = Duration::from_millis(1);
                loop {
                    match service.send_control(&authorized, control.clone()).await {
                        Err(status) if status.code() == Code::ResourceExhausted => {
                            tokio::time::sleep(delay).await
                        }
                        response => return Ok(Some((response?, (service, authorized, controls)))),
                    }
                    delay = INPUT_DELAY_MAX.min(delay * 2);
                }
            });
        Ok(self.while_authorized(authorized, responses.boxed()))
    }
}

impl PodsService {
    async fn send_control(
        &self,
        authorized: &AuthorizedPod,
        control: ControlCommandRequest,
    ) -> Result<ControlCommandResponse, Status> {
        check_control(&control)?;
        let request = node_request(NodeRequestBody::Control(control));
        self.send_to_node(authorized, &request).await.map(|_empty| ControlCommandResponse {})
    }

    /// Authorizes access to the target, and fills in the default container name.
    pub(super) async fn authorize_target(
        &self,
        caller: Caller,
        target: &mut ContainerRef,
    ) -> Result<AuthorizedPod, Error> {
        self.authorize_pod(caller, &pod_of(target), &mut target.container, FILES).await
    }

    /// Authorizes access to an existing process. The main process needs the same permission as in
    /// `Pods.Attach`.
    async fn authorize_process(
        &self,
        caller: Caller,
        target: &mut ContainerRef,
        id: &str,
    ) -> Result<AuthorizedPod, Error> {
        if id == MAIN_PROCESS_ID {
            if caller.identity.scope.is_some() {
                let reason = "a sandbox token does not allow access to the main process";
                return Err(Error::Forbidden(reason.to_owned()));
            }
            let authorized =
                self.authorize_pod(caller, &pod_of(target), &mut target.container, ATTACH).await?;
            let attach = super::webhooks::Connection::Attach { container: &target.container };
            self.check_webhooks(&authorized, attach).await?;
            return Ok(authorized);
        }
        let authorized = self.authorize_target(caller, target).await?;
        check_id(id)?;
        self.check_webhooks(
            &authorized,
            super::webhooks::Connection::without_command(&target.container),
        )
        .await?;
        Ok(authorized)
    }

    pub(super) fn while_authorized<T: Send + 'static>(
        &self,
        authorized: AuthorizedPod,
        responses: ResponseStream<T>,
    ) -> Response<ResponseStream<T>> {
        Response::new(relay_until_revoked(
            self.sessions.tasks(),
            self.until_revoked(authorized.access),
            responses,
        ))
    }

    /// Sends a request to the node and waits for its first response, so that a rejection becomes
    /// the status of the RPC itself.
    async fn send_to_node(
        &self,
        authorized: &AuthorizedPod,
        request: &NodeCommandRequest,
    ) -> Result<ResponseStream<CommandResponse>, Status> {
        let socket = self.call_node(authorized, "commands", frame_message(request)).await?;
        // A command record repeats its whole start request, so it can be as large.
        let frames = Frames::new(socket, REQUEST_BYTES_MAX);
        let rest = stream::try_unfold(frames, |mut frames| async move {
            loop {
                match frames.next::<NodeCommandResponse>().await.map_err(interrupted)?.body {
                    Some(NodeResponseBody::Response(response)) => {
                        return Ok(Some((response, frames)));
                    }
                    Some(NodeResponseBody::Failure(failure)) => {
                        return Err(failure_to_status(failure));
                    }
                    Some(NodeResponseBody::End(_)) => return Ok(None),
                    // A message type of a newer agent.
                    None => {}
                }
            }
        });
        let mut rest = rest.boxed().fuse();
        let first = rest.try_next().await?;
        Ok(stream::iter(first.map(Ok)).chain(rest).boxed())
    }
}

fn node_request(body: NodeRequestBody) -> NodeCommandRequest {
    NodeCommandRequest { body: Some(body), ..NodeCommandRequest::default() }
}

fn records(responses: ResponseStream<CommandResponse>) -> ResponseStream<Command> {
    let record = |response: CommandResponse| match response.body {
        Some(ResponseBody::Command(command)) => ready(Ok(Some(command))),
        _ => ready(Ok(None)),
    };
    responses.try_filter_map(record).boxed()
}

fn audit_subject(target: Option<&ContainerRef>, id: &str) -> String {
    format!("{} command {id}", pod_of(target.unwrap_or(&ContainerRef::default())))
}

fn check_id(id: &str) -> Result<(), Error> {
    if is_process_id(id) {
        return Ok(());
    }
    let hint = format!("use 1 to {COMMAND_ID_LEN_MAX} letters, digits, dashes and underscores");
    Err(Error::invalid("id", "is not a valid command id", hint))
}

/// Validates a command by the same rules as exec.
fn check_spec(spec: &CommandSpec, exec_env: &[String]) -> Result<(), Error> {
    let bytes: usize = spec.labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > COMMAND_LABELS_BYTES_MAX {
        let problem = format!("have {bytes} bytes, the limit is {COMMAND_LABELS_BYTES_MAX}");
        return Err(Error::invalid("spec.labels", problem, "use fewer or shorter ones"));
    }
    let spec = CommandSpec { env: [exec_env, &spec.env[..]].concat(), ..spec.clone() };
    exec_options::check_args(&spec, "spec.args")?;
    exec_options::check_options(&spec, "spec")
}

fn check_control(control: &ControlCommandRequest) -> Result<(), Error> {
    if control.input.len() > COMMAND_INPUT_BYTES_MAX {
        let problem = format!("has more than {COMMAND_INPUT_BYTES_MAX} bytes");
        return Err(Error::invalid("input", problem, "send it in several calls"));
    }
    if control.signal > SIGNAL_MAX {
        let hint = format!("use a signal from 1 to {SIGNAL_MAX}");
        return Err(Error::invalid("signal", format!("{} is not a signal", control.signal), hint));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(result: Result<(), Error>) -> Option<String> {
        result.err().map(|error| error.to_string().split(':').next().unwrap().to_owned())
    }

    #[test]
    fn requests_are_accepted_at_each_limit_and_rejected_above_it() {
        for excess in [0, 1] {
            let expected_field = |name: &str| (excess == 1).then(|| name.to_owned());
            assert_eq!(
                field(check_id(&"a".repeat(COMMAND_ID_LEN_MAX + excess))),
                expected_field("id")
            );
            let labels = [(String::new(), "x".repeat(COMMAND_LABELS_BYTES_MAX + excess))].into();
            let spec = CommandSpec { args: vec!["true".into()], labels, ..CommandSpec::default() };
            assert_eq!(field(check_spec(&spec, &[])), expected_field("spec.labels"));
            let input = vec![0; COMMAND_INPUT_BYTES_MAX + excess].into();
            let control = ControlCommandRequest { id: "a".into(), input, ..Default::default() };
            assert_eq!(field(check_control(&control)), expected_field("input"));
        }
        for id in ["", "..", "a/b", "a b"] {
            assert!(check_id(id).is_err(), "{id}");
        }
        assert_eq!(field(check_spec(&CommandSpec::default(), &[])).unwrap(), "spec.args");
    }
}
