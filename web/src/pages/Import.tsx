// One form that imports the VMs of an OVA or OVF, with their plan beside it.

import { useRef, useState, type ReactNode } from "react";
import { Redirect } from "wouter";
import { navigate } from "wouter/use-browser-location";
import { ANYWHERE, useCan, useProjects } from "../api/account";
import { messageOf } from "../api/client";
import { Form, Input } from "../ui/Form";
import { Page } from "../ui/Page";
import { Notice } from "../ui/states";
import { InputError, Values } from "../ui/values";
import { choicesOf, Fields, LOCAL } from "./import/Fields";
import { openPackage, type Package } from "./import/package";
import type { ImportOptions } from "./import/plan";
import { Plans } from "./import/Plans";
import { startImport } from "./import/start";

export default function Import(): ReactNode {
  const [project] = useProjects("create", "Vm");
  const [{ pack, problem }, setOpened] = useState<{ pack?: Package; problem?: string }>({});
  const [options, setOptions] = useState<ImportOptions>({});
  const latest = useRef<File[]>([]);
  const open = async (files: File[]): Promise<void> => {
    latest.current = files;
    setOpened({});
    if (files.length === 0) return;
    const opened = await openPackage(files).then(
      (pack) => ({ pack }),
      (error: unknown) => ({ problem: messageOf(error) }),
    );
    if (latest.current !== files) return;
    setOptions({ project, pool: LOCAL });
    setOpened(opened);
  };
  const submit = async (values: Values): Promise<undefined> => {
    if (!pack) throw new InputError("file", "choose an OVA that can be read");
    await startImport(pack, choicesOf(values));
    navigate("/vms");
  };
  if (!useCan()("create", "Vm", ANYWHERE)) return <Redirect to="/vms" replace />;
  return (
    <Page title="Import a VM">
      <div className="create">
        <div className="panel panel-body">
          <Form submit="Import" onSubmit={submit} onInput={(form) => setOptions(choicesOf(new Values(form)).options)}>
            <Input
              name="file"
              label="File"
              type="file"
              hint="An .ova, or an .ovf together with its disks and its manifest."
              onChange={({ target }) => void open([...(target.files ?? [])])}
              multiple
              required
            />
            {pack && <Fields {...{ pack, options }} />}
          </Form>
        </div>
        <div className="stack" aria-live="polite">
          {problem && <Notice tone="bad">{problem}</Notice>}
          {pack && <Plans {...{ pack, options }} />}
        </div>
      </div>
    </Page>
  );
}
