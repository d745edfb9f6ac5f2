/** The validation errors of a form. An error is cleared as soon as its field is edited. */
import { useEffect, useRef, useState } from "preact/hooks";
import type { LinkForm } from "../../model/link-form";
import type { Complaint } from "../../model/refusal";

export interface Complaints {
  wrong: Complaint[];
  setWrong: (wrong: Complaint[]) => void;
  /** Attach this to the form element, to which the input events of all fields bubble. */
  onInput: (event: Event) => void;
}

/** Errors name rows by position. Removing a topic therefore clears those of all topics, and removing or moving a class those of all classes. */
export function useComplaints(form: LinkForm): Complaints {
  const [wrong, setWrong] = useState<Complaint[]>([]);
  const forget = (isGone: (field: string) => boolean) =>
    setWrong((now) => (now.some((one) => isGone(one.field)) ? now.filter((one) => !isGone(one.field)) : now));
  const before = useRef(form);
  useEffect(() => {
    const old = before.current;
    if (form.topics.length + form.send.length < old.topics.length + old.send.length) forget((one) => /^(topics|send)/.test(one));
    // An edit changes only one of them.
    if (form.classes.length < old.classes.length || old.classes.filter((one, at) => one !== form.classes[at]).length > 1) forget((one) => one.startsWith("classes"));
    before.current = form;
  }, [form]);
  return {
    wrong,
    setWrong,
    onInput: (event) => {
      const around = (event.target as Element | null)?.closest(".topic-row, .field");
      const field = around?.querySelector<HTMLElement>("[data-field]")?.dataset["field"];
      if (field) forget((one) => one === field);
    },
  };
}
