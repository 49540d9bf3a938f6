//! Converts openraft's requests and responses to and from protobuf.

use boss_proto::raft::v1;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use crate::{
    codec::{
        BadMessage, entry_from_proto, entry_to_proto, log_id_from_proto, log_id_to_proto,
        vote_from_proto, vote_to_proto,
    },
    types::{TypeConfig, Vote},
};

pub(super) fn append_to_proto(
    request: &AppendEntriesRequest<TypeConfig>,
    heartbeat: bool,
) -> v1::AppendRequest {
    v1::AppendRequest {
        vote: Some(vote_to_proto(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_proto),
        entries: request.entries.iter().map(entry_to_proto).collect(),
        committed: request.leader_commit.as_ref().map(log_id_to_proto),
        heartbeat,
    }
}

pub(super) fn append_from_proto(
    request: v1::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, BadMessage> {
    Ok(AppendEntriesRequest {
        vote: vote_from_proto(request.vote.ok_or(BadMessage::Missing("vote"))?),
        prev_log_id: request.previous.map(log_id_from_proto),
        entries: request.entries.into_iter().map(entry_from_proto).collect::<Result<_, _>>()?,
        leader_commit: request.committed.map(log_id_from_proto),
    })
}

pub(super) fn append_result_to_proto(result: &AppendResult<TypeConfig>) -> v1::AppendResponse {
    let result = match result {
        Ok(matching) => v1::append_response::Result::Matching(v1::Matching {
            log_id: matching.as_ref().map(log_id_to_proto),
        }),
        Err(AppendError::Conflict { log_id: id, hint: _ }) => {
            v1::append_response::Result::Conflict(log_id_to_proto(id))
        }
        Err(AppendError::HigherVote(vote)) => {
            v1::append_response::Result::HigherVote(vote_to_proto(vote))
        }
    };
    v1::AppendResponse { result: Some(result), disk_full: false }
}

pub(super) fn append_result_from_proto(
    response: v1::AppendResponse,
) -> Result<AppendResult<TypeConfig>, BadMessage> {
    Ok(match response.result.ok_or(BadMessage::Missing("result"))? {
        v1::append_response::Result::Matching(matching) => {
            Ok(matching.log_id.map(log_id_from_proto))
        }
        v1::append_response::Result::Conflict(id) => {
            Err(AppendError::Conflict { log_id: log_id_from_proto(id), hint: None })
        }
        v1::append_response::Result::HigherVote(vote) => {
            Err(AppendError::HigherVote(vote_from_proto(vote)))
        }
    })
}

pub(super) fn vote_request_to_proto(
    request: &VoteRequest<TypeConfig>,
    preliminary: bool,
) -> v1::VoteRequest {
    v1::VoteRequest {
        vote: Some(vote_to_proto(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(log_id_to_proto),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        preliminary,
    }
}

/// Decodes a request for a voter whose vote is `own`. A transfer comes from the leader of the term
/// before the candidate's, and each term has one leader, so the message need not name it.
pub(super) fn vote_request_from_proto(
    request: v1::VoteRequest,
    own: Vote,
) -> Result<VoteRequest<TypeConfig>, BadMessage> {
    let vote = vote_from_proto(request.vote.ok_or(BadMessage::Missing("vote"))?);
    let mut decoded = VoteRequest::new(vote, request.last_log_id.map(log_id_from_proto));
    let is_next_term = vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
    decoded.leadership_transfer_from = (request.leadership_transfer && is_next_term).then_some(own);
    Ok(decoded)
}

pub(super) fn vote_response_to_proto(response: &VoteResponse<TypeConfig>) -> v1::VoteResponse {
    v1::VoteResponse {
        vote: Some(vote_to_proto(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(log_id_to_proto),
    }
}

pub(super) fn vote_response_from_proto(
    response: v1::VoteResponse,
) -> Result<VoteResponse<TypeConfig>, BadMessage> {
    let vote = vote_from_proto(response.vote.ok_or(BadMessage::Missing("vote"))?);
    Ok(VoteResponse::new(vote, response.last_log_id.map(log_id_from_proto), response.granted))
}

pub(super) fn transfer_to_proto(
    request: &TransferLeaderRequest<TypeConfig>,
) -> v1::TransferLeaderRequest {
    v1::TransferLeaderRequest {
        from: Some(vote_to_proto(request.from_leader())),
        to_server_id: *request.to_node_id(),
        last_log_id: request.last_log_id().map(log_id_to_proto),
    }
}

pub(super) fn transfer_from_proto(
    request: v1::TransferLeaderRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, BadMessage> {
    let from = vote_from_proto(request.from.ok_or(BadMessage::Missing("from"))?);
    Ok(TransferLeaderRequest::new(
        from,
        request.to_server_id,
        request.last_log_id.map(log_id_from_proto),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;

    #[test]
    fn append_responses_round_trip() {
        let id = LogId::new_term_index(4, 5);
        let results: [AppendResult<TypeConfig>; 4] = [
            Ok(None),
            Ok(Some(id)),
            Err(AppendError::Conflict { log_id: id, hint: None }),
            Err(AppendError::HigherVote(Vote::new(9, 2))),
        ];
        for result in results {
            assert_eq!(append_result_from_proto(append_result_to_proto(&result)).unwrap(), result);
        }
    }

    #[test]
    fn votes_round_trip() {
        let mut request = VoteRequest::new(Vote::new(3, 1), Some(LogId::new_term_index(2, 7)));
        let leader = Vote::new_committed(2, 2);
        request.leadership_transfer_from = Some(leader);
        let decode =
            |own| vote_request_from_proto(vote_request_to_proto(&request, false), own).unwrap();
        assert_eq!(decode(leader), request);
        // A delayed transfer must not override the lease of another term's leader.
        assert_eq!(decode(Vote::new_committed(1, 3)).leadership_transfer_from, None);
        assert_eq!(decode(Vote::new_committed(3, 3)).leadership_transfer_from, None);
        let response = VoteResponse::new(Vote::new(3, 1), None, true);
        assert_eq!(vote_response_from_proto(vote_response_to_proto(&response)).unwrap(), response);
    }

    #[test]
    fn messages_without_a_vote_are_refused() {
        assert!(append_from_proto(v1::AppendRequest::default()).is_err());
        assert!(vote_request_from_proto(v1::VoteRequest::default(), Vote::new(1, 1)).is_err());
        assert!(transfer_from_proto(v1::TransferLeaderRequest::default()).is_err());
        assert!(append_result_from_proto(v1::AppendResponse::default()).is_err());
    }
}
