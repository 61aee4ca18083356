import { Upload, X } from "lucide-react";
import { useEffect, type ReactNode } from "react";
import { uploads } from "../api/upload";
import { bytes, capitalized } from "../format";
import { useStore } from "../store";
import { Button } from "../ui/Button";
import { Bar } from "../ui/display";

const warn = (event: Event): void => event.preventDefault();

/** The uploads of this tab, above every page. */
export function Uploads(): ReactNode {
  const all = useStore(uploads);
  const isSending = all.some(({ hasFailed }) => !hasFailed);
  useEffect(() => {
    if (isSending) addEventListener("beforeunload", warn);
    return () => removeEventListener("beforeunload", warn);
  }, [isSending]);
  return all.map(({ name, step, sentBytes, sizeBytes, problem, hasFailed, cancel }, index) => (
    <div key={index} className="upload panel">
      <Upload />
      <b>{name}</b>
      <Bar value={sentBytes} max={sizeBytes} isProgress />
      <span className={hasFailed ? "bad" : "muted"} role={hasFailed ? "alert" : undefined}>
        {problem
          ? `${capitalized(problem)}${hasFailed ? "" : "; trying again"}`
          : `${step ? `${step}: ` : ""}${bytes(sentBytes)} of ${bytes(sizeBytes)}`}
      </span>
      <Button tone="quiet" icon={X} label={hasFailed ? "Dismiss" : `Cancel the upload of ${name}`} onClick={cancel} />
    </div>
  ));
}
