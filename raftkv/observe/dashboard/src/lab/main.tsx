// Opens the page of a lab: live, or where the file holds a run, that run.

import { mount } from "../main";
import { LabApp } from "./LabApp";
import { ReplayApp } from "./ReplayApp";
import "./lab.css";
import { Replay, unpack } from "./replay";

const saved = document.getElementById("run")?.textContent;
if (saved) {
  const replay = new Replay(await unpack(saved));
  mount("lab", <ReplayApp replay={replay} />);
} else {
  mount("lab", <LabApp />);
}
