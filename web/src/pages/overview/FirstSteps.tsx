// Leads from an empty cluster to its first VM.

import { Check } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { ANYWHERE, useCan } from "../../api/account";
import { useList } from "../../api/objects";
import { Panel } from "../../ui/Page";

export function FirstSteps(): ReactNode {
  const can = useCan();
  const hosts = useList("Host", { limit: 1 }, can("read", "Host")).data?.items;
  const images = useList("Image", { limit: 1 }, can("read", "Image", ANYWHERE)).data?.items;
  const steps = [
    can("create", "Host") && {
      title: "Add a host",
      text: "Run one command on a Linux machine, and it joins the cluster.",
      href: "/hosts",
      isDone: !!hosts?.length,
    },
    can("create", "Image", ANYWHERE) && {
      title: "Add an image",
      text: "Upload a cloud image, a disk or the ISO of an installer.",
      href: "/images",
      isDone: !!images?.length,
    },
    can("create", "Vm", ANYWHERE) && {
      title: "Create a VM",
      text: "Choose its image and size. Dunlin finds a host for it.",
      href: "/create",
      isDone: false,
    },
  ].filter((step) => !!step);
  const next = steps.find(({ isDone }) => !isDone);
  if (!next) return null;
  return (
    <Panel title="Get started">
      <ol className="steps">
        {steps.map((step, index) => (
          <li key={step.href}>
            <span className={`step-number ${step.isDone ? "done" : ""}`}>
              {step.isDone ? <Check aria-label="Done" /> : index + 1}
            </span>
            <p className="muted">{step.text}</p>
            <Link className={`button ${step === next ? "accent" : ""}`} href={step.href}>
              {step.title}
            </Link>
          </li>
        ))}
      </ol>
    </Panel>
  );
}
