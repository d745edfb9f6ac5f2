/** The validation errors of a form. An error is cleared as soon as its field is edited. */
import { useEffect, useRef, useState } from "preact/hooks";
import type { Complaint } from "../../model/refusal";

export interface Complaints {
  wrong: Complaint[];
  setWrong: (wrong: Complaint[]) => void;
  /** Attach this to the form element, to which the input events of all fields bubble. */
  onInput: (event: Event) => void;
}

/** `topics` is the number of topic rows. Removing a row shifts the others, so it clears all topic errors. */
export function useComplaints(topics: number): Complaints {
  const [wrong, setWrong] = useState<Complaint[]>([]);
  const forget = (isGone: (field: string) => boolean) =>
    setWrong((now) => (now.some((one) => isGone(one.field)) ? now.filter((one) => !isGone(one.field)) : now));
  const before = useRef(topics);
  useEffect(() => {
    if (topics < before.current) forget((one) => /^(topics|send)/.test(one));
    before.current = topics;
  }, [topics]);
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
