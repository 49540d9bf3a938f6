// The desktop of a container. It is view-only at first, so that watching does not disturb a program that uses the mouse.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { problemOf, type Problem } from "../../api/http.ts";
import { Check, Empty, Failure } from "../../components/basics.tsx";
import { acceptsCommands } from "../../model/pod.ts";
import { COMMAND, connect } from "../../screen/connect.ts";
import { forwardInput } from "../../screen/input.ts";
import type { VncClient } from "../../screen/vnc.ts";
import type { TabProps } from "./InContainer.tsx";

const HINT = `This tab needs a running display and the command ${COMMAND}, as in the image of packaging/desktop.`;

export function Screen(props: TabProps) {
  const [round, setRound] = useState(0);
  if (acceptsCommands(props.pod)) return <Viewer key={round} {...props} onReconnect={() => setRound(round + 1)} />;
  return <Empty>A screen needs a running sandbox.</Empty>;
}

function Viewer({ target, picker, onReconnect }: TabProps & { onReconnect: () => void }) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const [client, setClient] = useState<VncClient>();
  const [problem, setProblem] = useState<Problem>();
  const [hasControl, setHasControl] = useState(false);
  useEffect(() => {
    if (!canvas.current) return;
    const { client, close } = connect(target, canvas.current);
    // There is no automatic reconnection, which would wake a sandbox that was just hibernated.
    client
      .run(() => setClient(client))
      .catch((error) => setProblem(problemOf(error)))
      .finally(close);
    return close;
    // eslint-disable-next-line react-hooks/exhaustive-deps -- another target gets another component
  }, []);
  useLayoutEffect(() => {
    if (canvas.current && client && hasControl) return forwardInput(canvas.current, client);
  }, [client, hasControl]);
  const mode = hasControl ? "Click the screen to type. Shift+Tab leaves it." : "View only";
  return (
    <>
      <Failure problem={problem && { ...problem, hint: client ? undefined : HINT }} />
      <div class="card fill">
        <div class="toolbar">
          {picker}
          <span class="muted grow" role="status">
            {problem ? "Disconnected" : client ? mode : "Connecting…"}
          </span>
          {problem ? (
            <button onClick={onReconnect}>Reconnect</button>
          ) : (
            <Check checked={hasControl} onChange={setHasControl}>
              Control mouse and keyboard
            </Check>
          )}
        </div>
        <div class="screen">
          <canvas ref={canvas} role="application" aria-label="Desktop" tabIndex={hasControl ? 0 : undefined} />
        </div>
      </div>
    </>
  );
}
