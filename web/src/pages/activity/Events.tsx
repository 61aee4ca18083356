import { Activity } from "lucide-react";
import type { ReactNode } from "react";
import { currentProject } from "../../api/account";
import { useStore } from "../../store";
import { DateTime, Status } from "../../ui/display";
import { ObjectList, useListing } from "../../ui/ObjectList";
import { Segments } from "../../ui/Page";
import { Empty } from "../../ui/states";
import { useParam } from "../../url";
import { EventSentence } from "./EventSentence";

/** `about` is the uid of an object. */
export function Events({ about }: { about?: string }): ReactNode {
  const [[level, setLevel], project] = [useParam("level"), useStore(currentProject)];
  const field_selector = [about && `spec.about.uid=${about}`, level && "spec.level=warning"].filter(Boolean).join();
  // Events are named by their numbers.
  const listing = useListing("Event", { field_selector, project: about ? "" : project, sort: "-name" });
  const tools = (
    <Segments
      label="Level"
      options={[
        ["", "All"],
        ["warning", "Warnings"],
      ]}
      value={level}
      onChange={setLevel}
    />
  );
  return (
    <ObjectList
      noun="events"
      {...{ listing, tools }}
      empty={<Empty icon={Activity} title={level ? "No warnings" : "No recent events"} action={level && tools} />}
      columns={[
        { title: "Time", sort: "name", cell: ({ metadata }) => <DateTime at={metadata.created} /> },
        {
          title: "Event",
          look: "text",
          cell: ({ spec }) => (
            <span className="verdict">
              {spec.level === "warning" && <Status state="Warning" isIconOnly />}
              <span>
                <EventSentence event={spec} />
              </span>
            </span>
          ),
        },
        {
          title: "Type",
          look: "minor",
          cell: ({ spec }) => (
            <span className="muted" title={spec.message}>
              {spec.reason}
            </span>
          ),
        },
      ]}
    />
  );
}
