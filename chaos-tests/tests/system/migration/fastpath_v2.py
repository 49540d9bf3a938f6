"""A gRPC client of fastpath.v2, built with the helpers of the v1 client."""

import runpy
from functools import partial
from pathlib import Path

V1 = runpy.run_path(str(Path(__file__).parent / "../python/fastpath_client.py"))
MESSAGES = {
    "Create": "request_id namespace image pool_ref command:*string args:*string envs:*Pair working_dir "
    "expires_at:int64 metadata:*Pair failure_policy:int32 recovery_timeout:int32",
    "Info": "uid name namespace runtime_state data_plane_state user_process_state fastlet_pod created_at:int64 image "
    "pool_ref metadata:*Pair expires_at:int64 failure_policy:int32 recovery_timeout:int32 assignment_attempt:int64 "
    "instance_generation:int64 route_generation:int64 infra_revision components:*Component",
    "Component": "name state protocol port:uint32",
    "Named": "name namespace limit:int32",
    "List": "namespace metadata:*Pair page_size:int32 page_token",
    "Page": "items:*Info next_page_token",
    "Update": "name namespace expires_at:?int64 reset_revision:?string failure_policy:?int32 recovery_timeout:?int32 "
    "metadata_upsert:*Pair metadata_delete_keys:*string",
    "Result": "success:bool message sandbox:Info",
    "Diagnostics": "sandbox:Info assignment_state instance_id attempt:int64 reachable:bool error events:*Event",
    "Event": "timestamp:int64 level source phase message",
    "NamespacedName": "namespace name",
    "Reference": "uid:?string named:?NamespacedName",
    "Wait": "sandbox:Reference data_plane:?bool component:?string timeout_millis:int32",
    "Target": "component:?string port:?uint32",
    "Resolve": "sandbox:Reference target:Target access_mode:int32 wait_until_ready:bool timeout_millis:int32",
    "Route": "uid target:Target component protocol port:uint32 endpoint headers:*Pair generation:int64 expires_at:int64",
    "Pool": "namespace name runtime cpu memory pids:int64 per_pod:int32 total:int32 ready:int32 idle:int32 "
    "infra_revision prepared:int32 components:*Capability",
    "Capability": "name protocol port:uint32 health_kind",
    "Pools": "items:*Pool",
    "Pair": "key value",
}
method = partial(V1["method"], version="v2", classes=V1["message_classes"](MESSAGES))
assert_rejected = V1["assert_rejected"]

create = method("CreateSandbox", "Create", "Info")
get = method("GetSandbox", "Named", "Info")
delete = method("DeleteSandbox", "Named", "Result")
listing = method("ListSandboxes", "List", "Page")
update = method("UpdateSandbox", "Update", "Result")
diagnostics = method("GetSandboxDiagnostics", "Named", "Diagnostics")
wait = method("WaitSandboxReady", "Wait", "Info")
resolve = method("ResolveEndpoint", "Resolve", "Route")
get_pool = method("GetPool", "NamespacedName", "Pool")
list_pools = method("ListPools", "NamespacedName", "Pools")
