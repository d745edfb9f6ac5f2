/** Complaints of a form; one goes away as soon as its field is edited. */
import { useEffect, useRef, useState } from "preact/hooks";
import type { Complaint } from "../../model/refusal";

export interface Complaints {
  wrong: Complaint[];
  setWrong: (wrong: Complaint[]) => void;
  /** For the form element: input events of all fields arrive there. */
  onInput: (event: Event) => void;
}

/** With the number of topics: when a row goes, others take its place and its complaint. */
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
