import type { Schema } from "../../api/types";
import type { Values } from "../../ui/values";

export type SecurityRule = Schema["SecurityRule"];

export const trafficText = ({ protocol, protocol_number, ports }: SecurityRule): string =>
  `${protocol === "other" ? `proto/${protocol_number}` : protocol}${ports ? `/${ports}` : ""}`;

export const peerText = ({ direction, group, subnet }: SecurityRule): string =>
  `${direction === "outbound" ? "to" : "from"} ${group ? `group ${group}` : (subnet ?? "anywhere")}`;

/** As the command line writes it. */
export const securityRuleText = (rule: SecurityRule): string => `${trafficText(rule)} ${peerText(rule)}`;

/** A group, a subnet, or one address. */
function peerOf(text: string): SecurityRule {
  if (text.includes("/")) return { subnet: text };
  if (text.includes(":")) return { subnet: `${text}/128` };
  return /^[\d.]+$/.test(text) ? { subnet: `${text}/32` } : { group: text || undefined };
}

export const securityRuleOf = (values: Values): SecurityRule => ({
  direction: values.text("direction") as SecurityRule["direction"],
  protocol: values.text("protocol") as SecurityRule["protocol"],
  ports:
    values
      .text("ports")
      .replace(/\s*[-:–]\s*/g, "-")
      .replace(/[\s,;]+/g, ",") || undefined,
  protocol_number: values.integer("protocol_number"),
  ...peerOf(values.text("peer")),
});
