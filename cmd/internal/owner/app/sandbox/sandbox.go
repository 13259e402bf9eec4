// Package sandbox has the verbs of sandboxes: fenced, short-lived instances for code that nobody has read.
//
// Each sandbox is a new instance, and the swarm has all its state. No verb finds, changes or deletes any other instance.
// Nodes only stop a sandbox whose time has ended; [Sweep] deletes it.
package sandbox

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"maps"
	"regexp"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
)

// Kind marks the events about sandboxes.
const Kind progress.Kind = "sandbox"

// ErrNotFound means that no sandbox has an ID, or that its time has ended.
var ErrNotFound = errors.New("the sandbox was not found")

// ErrPaused refuses a call that needs a running sandbox.
var ErrPaused = errors.New("the sandbox is paused; connect to resume it")

const (
	// pauseGrace is how long after its end a sandbox with AutoPause may run, in seconds. If no front end has paused it by
	// then, its node stops it.
	pauseGrace = 60
)

// Record has what a spec has no field for. It is encrypted, because all members can read specs.
type Record struct {
	Template string            `json:"template"`
	Started  time.Time         `json:"started,omitzero"` // zero for a spare
	Limit    fence.Egress      `json:"limit,omitempty"`  // the widest list that it may get
	Metadata map[string]string `json:"metadata,omitempty"`
	// AutoPause pauses the sandbox at its end instead of deleting it. With DropMemory, only its files stay.
	AutoPause  bool `json:"auto_pause,omitempty"`
	DropMemory bool `json:"drop_memory,omitempty"`
	// The front end resumes a sandbox with AutoResume for any request, and demands a further token for PrivatePorts.
	AutoResume   bool `json:"auto_resume,omitempty"`
	PrivatePorts bool `json:"private_ports,omitempty"`
}

// Sandbox is the state of one sandbox at the time of a verb.
type Sandbox struct {
	Record
	appspec.Spec
	instance api.Instance
}

// End returns when the sandbox's time ends, or zero if it has no limit. A stop by form stop counts as a pause, because
// it promises to keep the disks.
func (s Sandbox) End() time.Time {
	if s.Fence.Expires == 0 || s.Paused || s.Phase == appspec.PhaseStopped && !s.Started.IsZero() {
		return time.Time{}
	} else if s.AutoPause {
		return time.Unix(s.Fence.Expires-pauseGrace, 0)
	}
	return time.Unix(s.Fence.Expires, 0)
}

func (s *Sandbox) setTimeout(timeout time.Duration) {
	if s.Fence.Expires = time.Now().Add(timeout + time.Second - 1).Unix(); s.AutoPause {
		s.Fence.Expires += pauseGrace
	}
}

// Reach returns the list that the sandbox's node enforces. The fence around its owner may narrow the signed one.
func (s Sandbox) Reach() fence.Egress { return s.Fence.Egress.Intersect(s.instance.Spec.Fence.Egress) }

func (s Sandbox) hasEnded() bool { return !s.End().IsZero() && time.Now().After(s.End()) }

func (s Sandbox) isVisible() bool { return !s.Started.IsZero() && (s.AutoPause || !s.hasEnded()) }

// IsPaused reports whether the sandbox needs [Pool.Connect] to run again.
func (s Sandbox) IsPaused() bool { return s.Paused || s.Phase == appspec.PhaseStopped || s.hasEnded() }

func newRecordCipher(c *client.Client) (cipher.AEAD, error) {
	owner, err := c.Key()
	if err != nil {
		return nil, err
	}
	mac := hmac.New(sha256.New, owner.Seed())
	mac.Write([]byte("formation record of a sandbox"))
	block, err := aes.NewCipher(mac.Sum(nil))
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// sealRecord writes the record into the spec.
func (s *Sandbox) sealRecord(c *client.Client) error {
	aead, err := newRecordCipher(c)
	if err != nil {
		return err
	}
	plain, err := json.Marshal(s.Record)
	if err != nil {
		return err
	}
	raw, err := stmt.Marshal(aead.Seal(nil, nil, plain, []byte(s.Name)))
	if len(raw) > appspec.MaxValue {
		return usererr.Errorf(api.ExitUsage, "the sandbox's metadata is %d bytes too long", len(raw)-appspec.MaxValue).Hint("put large values into a file")
	}
	unknown := map[string][]byte{}
	maps.Copy(unknown, s.Unknown)
	unknown[sandboxwire.RecordKey], s.Unknown = raw, unknown
	return err
}

// openSandbox returns ErrNotFound for the spec of anything else. Only the owner can seal a record, and nobody can add the label to
// an existing instance.
func openSandbox(c *client.Client, spec appspec.Spec, i api.Instance) (Sandbox, error) {
	aead, err := newRecordCipher(c)
	if err != nil {
		return Sandbox{}, err
	}
	s := Sandbox{Spec: spec, instance: i}
	plain, err := stmt.Bytes(spec.Unknown[sandboxwire.RecordKey])
	if err == nil {
		plain, err = aead.Open(nil, nil, plain, []byte(spec.Name))
	}
	if err != nil || !world.IsSandbox(spec.Labels, spec.Env) || json.Unmarshal(plain, &s.Record) != nil {
		return Sandbox{}, ErrNotFound
	}
	return s, nil
}

// verifySandbox decides by the signed spec, and not by what a node says of it.
func verifySandbox(ctx context.Context, c *client.Client, i api.Instance) (Sandbox, error) {
	if !c.IsOwn(i.Owner) || !world.IsSandbox(i.Spec.Labels, i.Spec.Env) {
		return Sandbox{}, ErrNotFound
	}
	if known := c.KnownSpec(i.ID); known.ID == "" || known.Generation < i.Generation {
		if _, err := c.LoadSpecs(ctx, i.Owner); err != nil {
			return Sandbox{}, err
		}
	}
	return openSandbox(c, c.KnownSpec(i.ID), i)
}

var instanceID = regexp.MustCompile(`^[a-z2-7]{32}$`)

// Find returns the sandbox with an ID, which is that of its instance. It returns ErrNotFound only if the connected node
// is not merely behind.
func Find(ctx context.Context, c *client.Client, id string) (Sandbox, error) {
	if !instanceID.MatchString(id) {
		return Sandbox{}, ErrNotFound
	}
	i, err := c.API().Instance(ctx, id)
	if err == nil {
		if s, err := verifySandbox(ctx, c, i); err != nil || s.isVisible() {
			return s, err
		}
	} else if client.ExitCode(err) != api.ExitNotFound {
		return Sandbox{}, err
	}
	return Sandbox{}, cmp.Or(c.ConfirmGone(ctx, id, func(spec appspec.Spec) bool {
		latest, err := openSandbox(c, spec, i)
		return err == nil && latest.isVisible()
	}), ErrNotFound)
}

// List returns the owner's sandboxes, without spares.
func List(ctx context.Context, c *client.Client) ([]Sandbox, error) {
	all, err := listAll(ctx, c)
	return lists.Filter(all, Sandbox.isVisible), err
}

func listAll(ctx context.Context, c *client.Client) (all []Sandbox, err error) {
	owner, err := c.Owner()
	if err != nil {
		return nil, err
	}
	instances, err := c.API().Instances(ctx, &owner)
	for _, i := range instances {
		if s, err := verifySandbox(ctx, c, i); err == nil {
			all = append(all, s)
		} else if !errors.Is(err, ErrNotFound) {
			return nil, err
		}
	}
	return all, err
}
