// Package record defines the recording of a simulator run: a header, and then one JSON object per
// line, each with its virtual time. Programs read it, and package page draws it.
//
// Guarantees:
//
//   - Lines are in time order. Read reports an error with its line number.
//   - A recording is bounded. Each kind of line has a limit (see Most). The first lines are kept,
//     and the last line counts those that were left out.
//
// Not guaranteed: a recording cannot be replayed. It lacks the events that the run's hash covers,
// and it summarises each statement instead of listing every delivery.
package record
