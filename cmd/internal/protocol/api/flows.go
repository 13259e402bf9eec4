package api

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"time"
)

// FlowQuery is GET /v1/node/flows. Unix socket only.
type FlowQuery struct {
	Address netip.Addr // of the victim or of this host; zero: Port is a source port of this host
	Port    uint16     // 0: any
	At      time.Time
	Within  time.Duration // how far a flow may be from At
}

// Limits of FlowQuery.Within.
const (
	DefaultFlowTolerance = 5 * time.Minute
	MaxFlowTolerance     = 14 * 24 * time.Hour
)

// FlowReport answers a FlowQuery.
type FlowReport struct {
	At      time.Time   `json:"at"`
	Within  int         `json:"within_seconds"`
	Matches []FlowMatch `json:"matches"` // the best first
	Gaps    []FlowGap   `json:"gaps"`
	// Nearest is set if nothing matches, but a flow does within a day of At.
	Nearest *time.Time `json:"nearest,omitempty"`
}

// FlowGuest is a replica in the log of flows.
type FlowGuest struct {
	Instance string `json:"instance"`
	Name     string `json:"name"`
	Slot     int    `json:"slot"`
	Owner    string `json:"owner"`
}

// FlowMatch has the flows of one replica that match in one way.
type FlowMatch struct {
	Guest FlowGuest `json:"guest"`
	By    string    `json:"by"` // destination, source or source-port
	// Certain is false if the log has only a summary of Count flows, which also matches some other addresses.
	Certain bool      `json:"certain"`
	Count   int       `json:"count"`
	First   time.Time `json:"first"`
	Last    time.Time `json:"last"`
	Flows   []Flow    `json:"flows"` // some of them, the nearest first
}

// Flow is an outgoing TCP connection or UDP flow, or an attempt at one.
type Flow struct {
	Protocol    string    `json:"protocol"`
	Source      string    `json:"source"` // the host's address and port
	Destination string    `json:"destination"`
	Start       time.Time `json:"start"`
	LastSeen    time.Time `json:"last_seen"`
	// Refused is true if the node has refused the attempt, and sent nothing. Source is then 0.0.0.0:0.
	Refused bool `json:"refused,omitempty"`
}

// FlowGap is a time for which the log may lack flows.
type FlowGap struct {
	From   time.Time `json:"from"`
	To     time.Time `json:"to"`
	Code   string    `json:"code"`
	Reason string    `json:"reason"`
	Guest  FlowGuest `json:"guest,omitzero"` // zero: of any replica
}

func parseFlowQuery(values url.Values) (q FlowQuery, err error) {
	if s := values.Get("address"); s != "" {
		if q.Address, err = netip.ParseAddr(s); err != nil || q.Address.Zone() != "" || q.Address.Is4In6() {
			return q, Problemf(ExitUsage, "address: %q is not an IP address", s)
		}
	}
	if s := values.Get("port"); s != "" || !q.Address.IsValid() {
		port, err := strconv.ParseUint(s, 10, 16)
		q.Port = uint16(port)
		if err != nil || port == 0 {
			return q, Problemf(ExitUsage, "port: %q is not a port from 1 to 65535", s)
		}
	}
	if q.At, err = time.Parse(time.RFC3339, values.Get("at")); err != nil {
		return q, Problemf(ExitUsage, "at: %q is not a time such as 2026-01-31T12:00:00Z", values.Get("at"))
	}
	q.Within = DefaultFlowTolerance
	if s := values.Get("within"); s != "" {
		seconds, err := strconv.ParseUint(s, 10, 32)
		if q.Within = time.Duration(seconds) * time.Second; err != nil || q.Within > MaxFlowTolerance {
			return q, Problemf(ExitUsage, "within: %q is not a number of seconds up to %.0f", s, MaxFlowTolerance.Seconds())
		}
	}
	return q, nil
}

func (s *server) handleFlows(r *http.Request) (any, error) {
	q, err := parseFlowQuery(r.URL.Query())
	if err != nil {
		return nil, err
	}
	if s.FindFlows == nil {
		return nil, Problemf(ExitNotFound, "this node keeps no log of flows")
	}
	return s.FindFlows(r.Context(), q)
}

// Flows searches the answering node's log of the outgoing flows of strangers' guests.
func (c *Client) Flows(ctx context.Context, q FlowQuery) (FlowReport, error) {
	values := url.Values{"at": {q.At.UTC().Format(time.RFC3339)}, "within": {strconv.Itoa(int(q.Within.Seconds()))}}
	if q.Address.IsValid() {
		values.Set("address", q.Address.String())
	}
	if q.Port != 0 {
		values.Set("port", strconv.Itoa(int(q.Port)))
	}
	return get[FlowReport](ctx, c, "/v1/node/flows?"+values.Encode())
}
