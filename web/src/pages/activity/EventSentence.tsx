import type { ReactNode } from "react";
import type { Schema } from "../../api/types";
import { capitalized, words } from "../../format";
import { Prose } from "../../remedies/Prose";
import { ObjectLink } from "../../ui/display";
import { sentenceOf } from "./eventText";

export function EventSentence({ event }: { event: Schema["EventSpec"] }): ReactNode {
  const { subject, text } = sentenceOf(event);
  if (!subject) return <Prose text={text} />;
  return (
    <>
      {capitalized(words(subject.kind))}{" "}
      <b>
        <ObjectLink kind={subject.kind} name={subject.name} />
      </b>
      <Prose text={` ${text}`} about={subject} />
    </>
  );
}
