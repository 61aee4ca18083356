// The command palette: goes to pages, VMs and hosts, and runs the actions of the VM that matches best.

import { Import, Monitor, Plus, Search, Server, Split } from "lucide-react";
import { useEffect, useState, type KeyboardEvent, type ReactNode } from "react";
import { navigate } from "wouter/use-browser-location";
import { ANYWHERE, useCan } from "../api/account";
import { useList } from "../api/objects";
import type * as VmActions from "../pages/vms/actions";
import { closeDialog, Modal } from "../ui/Dialog";
import type { Action } from "../ui/Menu";
import { themeActions } from "./AccountMenu";
import { useSections } from "./sections";

/** Objects of one kind. More are for the list's own search. */
const MATCHES_MAX = 6;

const visit = (label: string, icon: Action["icon"], path: string): Action => ({
  label,
  icon,
  run: () => navigate(path),
});

function useCommands(text: string): Action[] {
  const [can, sections, search] = [useCan(), useSections(), text.trim()];
  const [vmActions, setVmActions] = useState<typeof VmActions>();
  useEffect(() => void import("../pages/vms/actions").then(setVmActions), []);
  const vms = useList("Vm", { search, limit: MATCHES_MAX }, !!search && can("read", "Vm", ANYWHERE));
  const hosts = useList("Host", { search, limit: MATCHES_MAX }, !!search && can("read", "Host"));
  const fixed = [
    ...sections.map(({ label, icon, path }) => visit(`Go to ${label}`, icon, path)),
    ...(can("create", "Vm", ANYWHERE)
      ? [visit("Create a VM", Plus, "/create"), visit("Import a VM", Import, "/import")]
      : []),
    ...(can("read", "Vm", ANYWHERE) ? [visit("Go to Placement rules", Split, "/rules")] : []),
    ...themeActions(),
  ].filter(({ label }) => label.toLowerCase().includes(search.toLowerCase()));
  // Results of an earlier text are left out, because Enter would act on them.
  const found = !search || vms.isPlaceholderData ? [] : (vms.data?.items ?? []);
  const best = found.find(({ metadata }) => metadata.name === search) ?? found[0];
  const ofBest = best && vmActions ? vmActions.actionsOf(best, can).filter((action) => !!action) : [];
  return [
    ...fixed,
    ...(!search || hosts.isPlaceholderData ? [] : (hosts.data?.items ?? [])).map(({ metadata: { name } }) =>
      visit(name, Server, `/hosts/${name}`),
    ),
    ...found.map(({ metadata: { name } }) => visit(name, Monitor, `/vms/${name}`)),
    ...ofBest
      .filter(({ obstacle }) => !obstacle)
      .map((action) => ({ ...action, label: `${best?.metadata.name}: ${action.label}` })),
  ];
}

export function Palette(): ReactNode {
  const [text, setText] = useState("");
  // By label, so that a change of the list does not put another command under Enter.
  const [chosen, setChosen] = useState<string>();
  const commands = useCommands(text);
  const at = Math.max(
    0,
    commands.findIndex(({ label }) => label === chosen),
  );
  useEffect(() => void document.getElementById(`command-${at}`)?.scrollIntoView({ block: "nearest" }), [at]);
  const run = (command?: Action): void => {
    if (command) closeDialog();
    command?.run();
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
    if (step === undefined) return;
    event.preventDefault();
    if (step === 0) run(commands[at]);
    else setChosen(commands.at((at + step) % commands.length)?.label);
  };
  return (
    <Modal className="palette" label="Search and commands" onClose={closeDialog}>
      <label className="search">
        <Search />
        <input
          role="combobox"
          aria-label="Search VMs, hosts and commands"
          placeholder="Search VMs, hosts and commands"
          aria-expanded={commands.length > 0}
          aria-controls="commands"
          aria-activedescendant={commands.length > 0 ? `command-${at}` : undefined}
          value={text}
          onChange={({ target }) => (setText(target.value), setChosen(undefined))}
          onKeyDown={onKeyDown}
        />
      </label>
      <div id="commands" role="listbox" aria-label="Results" hidden={commands.length === 0}>
        {commands.map((command, index) => (
          <div
            key={index}
            id={`command-${index}`}
            role="option"
            aria-selected={index === at}
            onClick={() => run(command)}
          >
            {command.icon && <command.icon />}
            {command.label}
          </div>
        ))}
      </div>
      {commands.length === 0 && <p className="muted">Nothing matches.</p>}
    </Modal>
  );
}
