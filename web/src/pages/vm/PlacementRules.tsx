import { X } from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { useCan } from "../../api/account";
import type { Vm } from "../../api/types";
import { Button } from "../../ui/Button";
import { DialogButton } from "../../ui/DialogButton";
import { Panel } from "../../ui/Page";
import { perform } from "../../ui/Toasts";
import { EditHostRules } from "../rules/EditHostRules";
import { RuleDialog, saveRule } from "../rules/RuleDialog";
import { hostRuleTexts, ruleText, sharedRules, titleOf, type Rule } from "../rules/rules";
import { RuleState } from "../rules/RuleState";
import { projectOf } from "../vms/facts";

export function PlacementRules({ vm }: { vm: Vm }): ReactNode {
  const mayEdit = useCan()("update", "Vm", projectOf(vm));
  const [{ name }, rules, texts] = [vm.metadata, sharedRules([vm]), hostRuleTexts(vm.spec.placement)];
  const remove = (rule: Rule): void => perform(saveRule(name, rule), `Removed the rule from ${name}`);
  const actions = (
    <>
      <Link href="/rules">All rules</Link>
      {mayEdit && <DialogButton dialog={<EditHostRules vm={vm} />}>Choose hosts</DialogButton>}
      {mayEdit && <DialogButton dialog={<RuleDialog vms={[vm]} />}>Add rule</DialogButton>}
    </>
  );
  return (
    <Panel title="Placement rules" actions={actions} isFlush>
      <ul className="rows wrapping">
        {rules.map((shared) => (
          <li key={shared.key}>
            <span className="grow">
              {ruleText(shared.rule)}
              {shared.isProjectOnly && ", in its project"}
            </span>
            <RuleState shared={shared} />
            {mayEdit && (
              <Button
                tone="quiet"
                icon={X}
                label={`Remove the rule ${titleOf(shared.rule)}`}
                onClick={() => remove(shared.rule)}
              />
            )}
          </li>
        ))}
        {texts.map((text) => (
          <li key={text}>{text}</li>
        ))}
        {rules.length + texts.length === 0 && <li className="muted">None. It may run on any host.</li>}
      </ul>
    </Panel>
  );
}
