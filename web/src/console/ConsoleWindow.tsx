import type { ReactNode } from "react";
import { useObject } from "../api/objects";
import { Loaded } from "../ui/states";
import { useRoute } from "../url";
import { Console } from "./Console";

export default function ConsoleWindow(): ReactNode {
  const { name } = useRoute();
  return (
    <main className="console-window">
      <title>{`${name} · Console`}</title>
      <h1 className="hidden">Console of {name}</h1>
      <Loaded query={useObject("Vm", name)}>{(vm) => <Console vm={vm} isWindow />}</Loaded>
    </main>
  );
}
