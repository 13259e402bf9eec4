package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Load is the average use of a node by one replica, during a short time.
type Load struct {
	CPUCores      float64 `json:"cpu_cores"`
	MemoryBytes   uint64  `json:"memory_bytes"`
	DiskBytes     uint64  `json:"disk_bytes"`     // the host's space for its disk and volumes
	StandbyBytes  uint64  `json:"standby_bytes"`  // for a standby's copy of them
	RetainedBytes uint64  `json:"retained_bytes"` // for checkpoints, and disks that it no longer uses
	ReadRate      float64 `json:"read_bytes_per_second"`
	WriteRate     float64 `json:"written_bytes_per_second"`
	ReceiveRate   float64 `json:"received_bytes_per_second"`
	SendRate      float64 `json:"sent_bytes_per_second"`
}

// Values of ReplicaLoad.State.
const (
	LoadRunning = "running"
	LoadStandby = "standby"
	LoadStored  = "stored" // the node has only its files
)

// ReplicaLoad is what a replica uses on a node now.
type ReplicaLoad struct {
	Owner          stmt.Key `json:"owner"`
	Instance       string   `json:"instance"`
	Name           string   `json:"name"`
	Slot           int      `json:"slot"`
	State          string   `json:"state"`
	Source         string   `json:"source"` // measured, partial or fake
	ReservedCPUs   int      `json:"reserved_cpus"`
	ReservedMemory uint64   `json:"reserved_memory_bytes"`
	ReservedDisk   uint64   `json:"reserved_disk_bytes"`
	Load           Load     `json:"load"`
}

// LoadSeries is the history of one replica on a node.
type LoadSeries struct {
	Owner    stmt.Key    `json:"owner"`
	Instance string      `json:"instance"`
	Name     string      `json:"name"`
	Slot     int         `json:"slot"`
	Source   string      `json:"source"`
	Points   []LoadPoint `json:"points"` // oldest first; a step without measurements has none
}

// LoadPoint is the load in the step that starts at Time, of which the node has measured Seconds.
type LoadPoint struct {
	Time    time.Time `json:"time"`
	Seconds float64   `json:"seconds"`
	Load    Load      `json:"load"`
}

// ReceiptPage is a part of an owner's chain of receipts. The last page ends with an open receipt.
type ReceiptPage struct {
	Receipts [][]byte `json:"receipts"`
	Next     uint64   `json:"next"` // the UsageOptions.From of the next page; 0: this is the last
}

// ReceiptOwner is an owner for whom a node has receipts.
type ReceiptOwner struct {
	Owner stmt.Key `json:"owner"`
}

// LoadHistoryLength is how far the history of the load goes back.
const LoadHistoryLength = 24 * time.Hour

// UsageOptions selects loads or receipts.
type UsageOptions struct {
	Owner    stmt.Key      // zero means all owners on the unix socket, and else the session's
	Instance string        // only for loads
	Step     time.Duration // only for the history: whole minutes; 0 means one
	// The history starts at Since. Receipts start with the last one from before Since, or with the number
	// From, whichever comes first. With neither, they start with the oldest.
	Since time.Time
	From  uint64
}

// Usage tells what owners use on this node. Its lists are never nil.
type Usage interface {
	Loads(ctx context.Context, o UsageOptions) ([]ReplicaLoad, error)
	LoadHistory(ctx context.Context, o UsageOptions) ([]LoadSeries, error)
	Receipts(ctx context.Context, o UsageOptions) (ReceiptPage, error)
	ReceiptOwners(ctx context.Context, o UsageOptions) ([]ReceiptOwner, error)
}

// usageRoute serves one method of Usage. It is the one place that confines a session to its owner.
func usageRoute[T any](s *server, method func(Usage, context.Context, UsageOptions) (T, error)) handler {
	return func(r *http.Request) (any, error) {
		o, err := parseUsageOptions(r.URL.Query())
		if err != nil {
			return nil, err
		}
		if c := CallerOf(r.Context()); !c.Local {
			if c.Owner.IsZero() || !o.Owner.IsZero() && o.Owner != c.Owner {
				return nil, Problemf(ExitNotAllowed, "only the node's operator may read the usage of another owner").
					WithHint("run the command on the node's host, over its unix socket")
			}
			o.Owner = c.Owner
		}
		if s.Usage == nil {
			return nil, Problemf(ExitNotFound, "this node measures no usage")
		}
		return method(s.Usage, r.Context(), o)
	}
}

func parseUsageOptions(q url.Values) (o UsageOptions, err error) {
	o.Instance = q.Get("instance")
	if err := o.Owner.UnmarshalText([]byte(q.Get("owner"))); err != nil {
		return o, Problemf(ExitUsage, "owner: %v", err)
	}
	if s := q.Get("since"); s != "" {
		if o.Since, err = time.Parse(time.RFC3339, s); err != nil {
			return o, Problemf(ExitUsage, "since: %q is not a time such as 2026-01-31T12:00:00Z", s)
		}
	}
	if s := q.Get("from"); s != "" {
		if o.From, err = strconv.ParseUint(s, 10, 64); err != nil {
			return o, Problemf(ExitUsage, "from: %q is not the number of a receipt", s)
		}
	}
	if s := q.Get("step"); s != "" {
		seconds, err := strconv.ParseUint(s, 10, 32)
		if o.Step = time.Duration(seconds) * time.Second; err != nil || seconds%60 != 0 || o.Step > LoadHistoryLength {
			return o, Problemf(ExitUsage, "step: %q is not a multiple of 60 seconds up to 86400", s)
		}
	}
	return o, nil
}

func (o UsageOptions) query() string {
	q := url.Values{"owner": {o.Owner.String()}, "instance": {o.Instance}}
	q.Set("step", strconv.Itoa(int(o.Step.Seconds())))
	q.Set("from", strconv.FormatUint(o.From, 10))
	if !o.Since.IsZero() {
		q.Set("since", o.Since.UTC().Format(time.RFC3339))
	}
	return "?" + q.Encode()
}

// Loads returns what replicas use on the answering node now.
func (c *Client) Loads(ctx context.Context, o UsageOptions) ([]ReplicaLoad, error) {
	return get[[]ReplicaLoad](ctx, c, "/v1/usage"+o.query())
}

// LoadHistory returns what replicas have used on the answering node during the last day.
func (c *Client) LoadHistory(ctx context.Context, o UsageOptions) ([]LoadSeries, error) {
	return get[[]LoadSeries](ctx, c, "/v1/usage/history"+o.query())
}

// Receipts returns one page of an owner's receipts. The caller must verify them.
func (c *Client) Receipts(ctx context.Context, o UsageOptions) (ReceiptPage, error) {
	return get[ReceiptPage](ctx, c, "/v1/usage/receipts"+o.query())
}

// ReceiptOwners lists the owners for whom the answering node has receipts. It needs the unix socket.
func (c *Client) ReceiptOwners(ctx context.Context) ([]ReceiptOwner, error) {
	return get[[]ReceiptOwner](ctx, c, "/v1/usage/owners")
}
