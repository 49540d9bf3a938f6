// The commands that were run in a container, with their output. The list is not polled: that would keep an idle sandbox awake.

import { useEffect, useState } from "preact/hooks";
import { followCommand, isTerminal, listCommands, replayOffset, startCommand } from "../../api/commands.ts";
import { call, type Problem } from "../../api/http.ts";
import { useLoad, useTask } from "../../api/load.ts";
import type { Command, Target } from "../../api/types.ts";
import { Age, Empty, Failure, Loading, Status } from "../../components/basics.tsx";
import { Output } from "../../components/Output.tsx";
import { fieldText, FormDialog, showDialog } from "../../components/overlays.tsx";
import { Table, type Column } from "../../components/Table.tsx";
import { fromBase64, millis, unixSeconds, visible } from "../../model/format.ts";
import type { Health } from "../../model/health.ts";
import { Lines } from "../../model/lines.ts";
import { acceptsCommands } from "../../model/pod.ts";
import { joinWords } from "../../model/words.ts";
import { useParam, withQuery } from "../../router.ts";
import { useSignal } from "../../signal.ts";
import type { TabProps } from "./InContainer.tsx";

const SIGKILL = 9;

export function lineOf(command: Command): string {
  const args = command.spec?.args ?? [];
  if (isTerminal(command)) return "(terminal)";
  return visible(args.length === 3 && args[0] === "sh" && args[1] === "-c" ? (args[2] ?? "") : joinWords(args));
}

export function health({ state = "", exitCode }: Command): Health {
  if (state === "RUNNING") return { tone: "busy", label: "Running" };
  if (state === "EXITED") return { tone: exitCode ? "bad" : "ok", label: `Exited (${exitCode ?? 0})` };
  return { tone: "bad", label: state.charAt(0) + state.slice(1).toLowerCase().replaceAll("_", " ") };
}

const durationOf = ({ startedAt, finishedAt }: Command) =>
  startedAt && finishedAt && millis((unixSeconds(finishedAt) - unixSeconds(startedAt)) * 1000);

export function Commands({ pod, target, picker }: TabProps) {
  const [id, setId] = useParam("id");
  const { data, error, reload } = useLoad(target, () => listCommands(target), { version: pod.status?.phase });
  const task = useTask();
  const rows = data?.toReversed();
  const chosen = rows?.find((command) => command.id === id);
  const run = (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.currentTarget as HTMLFormElement;
    task.run(async () => {
      setId((await startCommand(target, { args: ["sh", "-c", fieldText(new FormData(form), "line")] })).id);
      form.reset();
      reload();
    });
  };
  const columns: Column<Command>[] = [
    {
      title: "Command",
      cell: (command) => (
        <a href={withQuery({ id: command.id })} aria-current={command === chosen}>
          <code>{lineOf(command)}</code>
        </a>
      ),
    },
    { title: "Status", width: 160, class: "state", cell: (command) => <Status {...health(command)} /> },
    { title: "Duration", width: 100, class: "wide", cell: durationOf },
    {
      title: "Started",
      width: 100,
      class: "wide",
      cell: (command) => <Age at={unixSeconds(command.startedAt)} suffix=" ago" />,
    },
  ];
  return (
    <>
      <Failure problem={task.error ?? error} />
      <div class="card history">
        <form class="toolbar" onSubmit={run}>
          {picker}
          {acceptsCommands(pod) && (
            <>
              <input
                class="grow mono"
                name="line"
                aria-label="Shell command"
                placeholder="Shell command"
                autocomplete="off"
                spellcheck={false}
                required
              />
              <button aria-busy={task.isBusy}>Run command</button>
            </>
          )}
          <button type="button" onClick={reload}>
            Refresh
          </button>
        </form>
        {!rows && !error && <Loading />}
        {rows?.length === 0 && (
          <Empty>No commands yet. Those of the SDKs and of bossctl command run appear here too.</Empty>
        )}
        {!!rows?.length && (
          <Table label="Command history" columns={columns} rows={rows} keyOf={(command) => command.id} />
        )}
      </div>
      {chosen && <CommandOutput key={id} target={target} command={chosen} onFinish={reload} />}
    </>
  );
}

function CommandOutput({ target, command, onFinish }: { target: Target; command: Command; onFinish: () => void }) {
  const [lines] = useState(() => new Lines());
  const [problem, onProblem] = useState<Problem>();
  const [isTruncated, setTruncated] = useState(replayOffset(command) > 0);
  useEffect(
    () =>
      followCommand(target, command.id, replayOffset(command), {
        onProblem,
        onData: ({ data, stderr, lost, finished }) => {
          if (data) lines.push(fromBase64(data), { isError: !!stderr });
          if (lost) setTruncated(true);
          if (finished && command.state === "RUNNING") onFinish();
        },
      }),
    // eslint-disable-next-line react-hooks/exhaustive-deps -- another command gets another component
    [],
  );
  const kill = () =>
    call("command.control", { ...target, id: command.id, signal: SIGKILL }).then(() => "Killed the command");
  const dialog = (
    <FormDialog title="Kill the command?" verb="Kill" isDestructive onSubmit={kill}>
      <p>Its process group gets SIGKILL.</p>
    </FormDialog>
  );
  return (
    <>
      <Failure problem={problem} />
      <div class="card fill">
        <div class="toolbar">
          <code class="grow">{lineOf(command)}</code>
          {isTruncated && <span class="muted">Earlier output is not shown.</span>}
          {command.state === "RUNNING" && <button onClick={() => showDialog(dialog)}>Kill</button>}
        </div>
        <Output label="Output" lines={useSignal(lines.all)} empty={visible(command.message ?? "No output.")} />
      </div>
    </>
  );
}
