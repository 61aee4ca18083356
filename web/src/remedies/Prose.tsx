// A message of the server, with buttons and links in place of the commands that it recommends.

import type { ReactNode } from "react";
import { Link } from "wouter";
import { ANYWHERE, useCan } from "../api/account";
import { capitalized, withLocalTimes } from "../format";
import { closeDialog } from "../ui/Dialog";
import { manualUrl } from "../url";
import { partsOf, type Subject } from "./parse";

interface Props {
  text: string;
  about?: Subject;
}

/** Plain text needs no rights, which the login form could not read. */
export const Prose = ({ text, about }: Props): ReactNode =>
  /`|dunlin /.test(text) ? <WithRemedies text={text} about={about} /> : withLocalTimes(capitalized(text));

function WithRemedies({ text, about }: Props): ReactNode {
  const can = useCan();
  return partsOf(text, about, (verb, kind) => can(verb, kind, ANYWHERE)).map((part, index) => {
    if (typeof part === "string") return withLocalTimes(index === 0 ? capitalized(part) : part);
    if ("code" in part) return <code key={index}>{part.code}</code>;
    if ("manual" in part) {
      return (
        <a key={index} className="remedy" href={manualUrl(part.manual)} target="_blank">
          the manual
        </a>
      );
    }
    const { action, command, label, path } = part;
    return action ? (
      <button
        key={index}
        type="button"
        className="button remedy"
        title={command}
        onClick={() => void import("./run").then(({ run }) => run(action, path, can))}
      >
        {label}
      </button>
    ) : (
      <Link key={index} className="remedy" href={path} title={command} onClick={closeDialog}>
        {label}
      </Link>
    );
  });
}
