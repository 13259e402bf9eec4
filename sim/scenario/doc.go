// Package scenario describes, as data, what happens to a swarm and what must then be true. A
// scenario is one YAML file (docs/reference/scenarios.md). With a number of nodes and a seed it expands into
// a list of timed steps, which a tier of the simulator carries out.
//
// Guarantees:
//
//   - The same scenario, nodes and seed give the same steps on every computer.
//   - Each step has its own random number for the choices that it leaves open, such as which node
//     it hits. Leaving a step out changes no other, so a schedule can be shrunk.
//   - An invalid file is refused with the line number.
//
// Each tier decides for itself which steps it can carry out.
package scenario
