package flowlog

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"time"
)

// record is one line of a day's file: "CRC FROM TO JSON". See docs/reference/wire.md for the fields.
type record struct {
	from, to int64 // unix seconds; they enclose all of its content
	Guest
	Flows   []byte   `json:"flows,omitempty"`  // of flowSize bytes each
	Flows6  []byte   `json:"flows6,omitempty"` // with IPv6, of flowSize6 bytes each
	Summary *summary `json:"summary,omitempty"`
	Gap     Cause    `json:"gap,omitempty"`
}

// flowSize is a byte for the protocol, two addresses with ports, and two times.
const flowSize, flowSize6 = 1 + 2*6 + 2*4, 1 + 2*18 + 2*4

func appendFlow(b []byte, f Flow) []byte {
	protocol := byte(6)
	if f.UDP {
		protocol = 17
	}
	b = append(b, protocol)
	if f.From == NoSource && f.To.Addr().Is6() {
		f.From = netip.AddrPortFrom(netip.IPv6Unspecified(), 0)
	}
	for _, at := range []netip.AddrPort{f.From, f.To} {
		b = binary.BigEndian.AppendUint16(append(b, at.Addr().AsSlice()...), at.Port())
	}
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(b, uint32(f.Start.Unix())), uint32(f.Seen.Unix()))
}

// allFlows needs Flows of a valid length.
func (r *record) allFlows() iter.Seq[Flow] {
	address := func(b []byte) netip.AddrPort {
		ip, _ := netip.AddrFromSlice(b[:len(b)-2])
		if ip == netip.IPv6Unspecified() {
			return NoSource
		}
		return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(b[len(b)-2:]))
	}
	second := func(b []byte) time.Time { return time.Unix(int64(binary.BigEndian.Uint32(b)), 0).UTC() }
	return func(yield func(Flow) bool) {
		for _, b := range slices.AppendSeq(slices.Collect(slices.Chunk(r.Flows, flowSize)), slices.Chunk(r.Flows6, flowSize6)) {
			ends, times := b[1:len(b)-8], b[len(b)-8:]
			if !yield(Flow{b[0] == 17, address(ends[:len(ends)/2]), address(ends[len(ends)/2:]), second(times), second(times[4:])}) {
				return
			}
		}
	}
}

// maxExact limits the flows that wait in memory for one guest. More are summarised at once.
const maxExact = 16 << 10

func (r *record) isEmpty() bool {
	return len(r.Flows)+len(r.Flows6) == 0 && r.Summary == nil && r.Gap == ""
}

func (r *record) add(f Flow) {
	from, to := max(f.Start.Unix(), f.Seen.Add(-Repeat).Unix()), f.Seen.Unix() // earlier reports cover the rest
	if r.isEmpty() {
		r.from, r.to = from, to
	}
	r.from, r.to = min(r.from, from), max(r.to, to)
	if len(r.Flows)+len(r.Flows6) >= maxExact*flowSize {
		*r = r.summarised()
	}
	if r.Summary != nil {
		r.Summary.add(f)
	} else if f.To.Addr().Is6() {
		r.Flows6 = appendFlow(r.Flows6, f)
	} else {
		r.Flows = appendFlow(r.Flows, f)
	}
}

// summarised returns r with a summary of full size in place of its flows.
func (r record) summarised() record {
	if r.Summary == nil {
		r.Summary = newSummary()
		for f := range r.allFlows() {
			r.Summary.add(f)
		}
		r.Flows, r.Flows6 = nil, nil
	}
	return r
}

// shrunk returns a summary of r whose line has at most size bytes, or the smallest one.
func (r record) shrunk(size int) record {
	r = r.summarised()
	full := r.Summary
	r.Summary = &summary{Count: full.Count, Private: full.Private}
	r.Summary = full.folded((size - len(r.line()) - 2) * 3 / 4) // in base64
	return r
}

func (r record) line() []byte {
	text, _ := json.Marshal(r) // strings, numbers and bytes cannot fail
	body := fmt.Appendf(nil, "%d %d %s", r.from, r.to, text)
	return fmt.Appendf(nil, "%08x %s\n", crc32.ChecksumIEEE(body), body)
}

var errDamaged = errors.New("damaged record")

// parseRecord decodes a line without its end. It decodes more than the times only if wanted accepts them.
func parseRecord(line []byte, wanted func(from, to int64) bool) (r record, err error) {
	sum, body, _ := bytes.Cut(line, []byte(" "))
	fields := bytes.SplitN(body, []byte(" "), 3)
	if n, err := strconv.ParseUint(string(sum), 16, 32); err != nil || uint32(n) != crc32.ChecksumIEEE(body) || len(fields) != 3 {
		return r, errDamaged
	}
	from, errFrom := strconv.ParseUint(string(fields[0]), 10, 32)
	to, errTo := strconv.ParseUint(string(fields[1]), 10, 32)
	r.from, r.to = int64(from), int64(to)
	if errFrom != nil || errTo != nil {
		return record{}, errDamaged
	}
	if !wanted(r.from, r.to) {
		return r, nil
	}
	err = json.Unmarshal(fields[2], &r)
	hasWholeFlows := len(r.Flows)%flowSize == 0 && len(r.Flows6)%flowSize6 == 0
	if err != nil || !hasWholeFlows || r.Summary != nil && !r.Summary.isValid() {
		return record{}, errDamaged
	}
	return r, nil
}

func gapRecord(g Gap) record {
	return record{from: max(g.From.Unix(), 0), to: max(g.To.Unix(), 0), Guest: g.Guest, Gap: g.Cause}
}
