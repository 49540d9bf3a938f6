// The record of one sandbox: its life cycle, usage, commands and the end of its output.

import { call } from "../../api/http.ts";
import { useLoad } from "../../api/load.ts";
import { Age, Card, Code, Facts, Failure, Loading, Status, Tags, Title } from "../../components/basics.tsx";
import { plainText } from "../../model/ansi.ts";
import { bytes, cores, fromBase64, millis, unixSeconds, visible } from "../../model/format.ts";
import { joinWords } from "../../model/words.ts";
import { health, lineOf } from "../sandbox/Commands.tsx";
import { healthOf, type RecordedContainer, type SandboxRecord } from "./record.ts";

const decode = (base64?: string) => new TextDecoder().decode(fromBase64(base64));
const printable = (text: string) => plainText(text).split(/\r?\n/).map(visible).join("\n");

export function RecordPage({ namespace, name }: { namespace: string; name: string }) {
  const { data, error } = useLoad([namespace, name], () => call<SandboxRecord>("record", { namespace, name }));
  return (
    <>
      <Title>{`History of ${visible(data?.name ?? name)}`}</Title>
      <Failure problem={error} />
      {!data && !error && <Loading />}
      {data?.warnings?.map((message) => (
        <Failure key={message} problem={{ code: 0, message }} />
      ))}
      {data && <Details record={data} />}
    </>
  );
}

function Details({ record }: { record: SandboxRecord }) {
  const facts = {
    State: <Status {...healthOf(record)} />,
    Reason: record.reason,
    Message: record.message,
    "Exit code": record.exitCode,
    Creator: record.creator,
    Image: record.image,
    Node: record.nodeName,
    ID: record.id,
    Labels: record.labels && <Tags values={Object.entries(record.labels).map((pair) => pair.join("="))} />,
  };
  return (
    <>
      <div class="pair">
        <Card title="Summary">
          <Facts facts={facts} />
        </Card>
        <Card title="Life cycle">
          <ul class="rows">
            {record.events?.map(({ time, type, nodeName, user, reason, message }, index) => (
              <li key={index}>
                <b>{type}</b>
                <span class="grow">{visible([reason, message, user, nodeName].filter(Boolean).join(" · "))}</span>
                <Age at={unixSeconds(time)} suffix=" ago" />
              </li>
            ))}
          </ul>
        </Card>
      </div>
      {record.commands && (
        <Card title="Commands">
          <ul class="rows">
            {record.commands.map(({ command, output }, index) => (
              <li key={index}>
                <details class="grow">
                  <summary>{lineOf(command)}</summary>
                  <Code label="Output">{printable(decode(output)) || "No recorded output."}</Code>
                </details>
                <Status {...health(command)} />
              </li>
            ))}
          </ul>
        </Card>
      )}
      {record.containers?.map((container) => (
        <Container key={container.name} {...container} />
      ))}
    </>
  );
}

function Container({ name = "", args = [], log, ...usage }: RecordedContainer) {
  const facts = {
    Command: joinWords(args),
    "Peak memory": bytes(Number(usage.peakMemoryBytes ?? 0)),
    "Peak CPU": cores(Number(usage.peakCpuMillicores ?? 0) / 1000),
    "CPU time": millis(Number(usage.cpuMicros ?? 0) / 1000),
    "OOM kills": usage.oomKills,
  };
  const text = log?.map((line) => decode(line.content) + (line.partial ? "" : "\n")).join("");
  return (
    <Card title={`Container ${visible(name)}`}>
      <Facts facts={facts} />
      {text && <Code label="End of the log">{printable(text)}</Code>}
    </Card>
  );
}
