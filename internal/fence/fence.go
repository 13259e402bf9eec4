// Package fence describes the limits that an owner sets for an instance's guests: what they may reach, and for how long
// they run. It enforces nothing, and has nothing to do with the partition contract of the same name.
//
// Guarantees: equal fences compare equal. Narrow never allows what one of its two fences refuses.
package fence

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/xhit/go-str2duration/v2"
)

// Nodes that enforce fences set Label to Kept, and an instance with a fence requires that.
const (
	Label = "formd.fences"
	Kept  = "kept"
)

// The signed spec of a guest with a limited network also has the label OlderLabel, which no node has and a View
// hides. A stored clone or backup may have that label without the fence and Label, and then gets a closed fence.
const (
	OlderLabel = "formation.fenced-in"
	OlderValue = "upgrade-form"
)

// OlderHold is among the secrets that a node lists for the volumes of such a guest. It is stored with them, so a
// restore learns that they had a fence. One that ignores it makes the app wait, rather than run without its fence.
const OlderHold = "its-fence-is-missing"

// Fence has an instance's limits. The zero value has none.
type Fence struct {
	Egress   Egress `cbor:"egress,omitempty" json:"egress,omitempty"`
	Isolated bool   `cbor:"isolated,omitempty" json:"isolated,omitempty"` // the guests are not on the mesh
	Expires  int64  `cbor:"expires,omitempty" json:"expires,omitempty"`   // when the VMs stop, in Unix seconds; 0: never
	// FromFile means that a file has set Egress, and so may replace it.
	FromFile bool `cbor:"file,omitempty" json:"from_file,omitempty"`
}

// Closed lets a guest open no connection at all.
var Closed = Fence{Egress: None, Isolated: true}

// IsZero reports whether there is no limit.
func (f Fence) IsZero() bool { return f == Fence{} }

// IsValid reports whether a fence may be signed and enforced.
func (f Fence) IsValid() bool { return f.Egress.IsValid() && f.Expires >= 0 && f.Expires < 1<<37 }

// HasExpired reports whether the lifetime has ended at a time, in Unix seconds.
func (f Fence) HasExpired(now int64) bool { return f.Expires != 0 && f.Expires <= now }

// Network returns the fence without its lifetime.
func (f Fence) Network() Fence {
	return Fence{Egress: f.Egress, Isolated: f.Isolated, FromFile: f.FromFile}
}

// Narrow returns the limits of both fences.
func (f Fence) Narrow(o Fence) Fence {
	if f.Expires == 0 || o.HasExpired(f.Expires) {
		f.Expires = o.Expires
	}
	if o.Egress != Any {
		f.FromFile = o.FromFile && (f.FromFile || f.Egress == Any)
	}
	f.Egress, f.Isolated = f.Egress.Intersect(o.Egress), f.Isolated || o.Isolated
	return f
}

// IsWithin reports whether f allows nothing that another fence refuses.
func (f Fence) IsWithin(o Fence) bool {
	both := f.Narrow(o)
	return both.Isolated == f.Isolated && both.Expires == f.Expires && (both.Egress == Any) == (f.Egress == Any) &&
		!slices.ContainsFunc(f.Egress.entries(), func(entry string) bool { return !both.Egress.covers(entry) })
}

// String describes the fence for people, or returns "" for the zero value.
func (f Fence) String() string {
	var parts []string
	if f.Egress != Any {
		parts = append(parts, "egress "+string(f.Egress))
	}
	if f.Isolated {
		parts = append(parts, "isolated")
	}
	if f.Expires != 0 {
		parts = append(parts, "runs until "+time.Unix(f.Expires, 0).UTC().Format(time.RFC3339))
	}
	return strings.Join(parts, "; ")
}

// MaxLifetime is the longest lifetime, in seconds.
const MaxLifetime = 3650 * 24 * 60 * 60

// ParseLifetime returns seconds, or 0 for "off".
func ParseLifetime(text string) (int64, error) {
	d, err := str2duration.ParseDuration(text)
	if text != "off" && (err != nil || d < time.Second || d > MaxLifetime*time.Second) {
		return 0, fmt.Errorf("%.40q is not a time from 1s to 3650d, such as 90m", text)
	}
	return int64(d / time.Second), nil
}

// Written is a fence as a Formfile or a compose file states it.
type Written struct {
	Egress   Egress `cbor:"egress,omitempty" json:"egress,omitempty"`
	Isolated bool   `cbor:"isolated,omitempty" json:"isolated,omitempty"`
	Lifetime int64  `cbor:"lifetime_s,omitempty" json:"lifetime_s,omitempty"`
}

// At returns the fence of a new instance, at a time in Unix seconds.
func (w Written) At(now int64) Fence {
	return Change{Lifetime: &w.Lifetime}.Apply(Fence{Egress: w.Egress, Isolated: w.Isolated, FromFile: w.Egress != Any}, now)
}

// Check fails for values that Set does not give.
func (w Written) Check() error {
	if !w.Egress.IsValid() || w.Lifetime < 0 || w.Lifetime > MaxLifetime {
		return fmt.Errorf("EGRESS %.80q or a LIFETIME of %d seconds is not valid", w.Egress, w.Lifetime)
	}
	return nil
}

// Set is like Change.Set. A file cannot end a limit, because an old or foreign file would do so unasked.
func (w *Written) Set(name, value string) error {
	var c Change
	if err := c.Set(name, value); err != nil {
		return err
	}
	if name != "isolated" && c.Apply(Fence{}, 0).IsZero() {
		return fmt.Errorf("a file cannot end a limit; leave it out, and use --%s %s", name, value)
	}
	f := c.Apply(w.At(0), 0)
	*w = Written{f.Egress, f.Isolated, f.Expires}
	return nil
}

// Change has what an owner's flags say. A nil field changes nothing.
type Change struct {
	Egress   *Egress
	Isolated *bool
	Lifetime *int64 // in seconds from now; 0 ends the limit
}

// Names are those of the flags, and of the keys in a compose file.
var Names = []string{"egress", "isolated", "lifetime"}

// Set reads the value of one of Names. A second list of destinations adds to the first.
func (c *Change) Set(name, value string) (err error) {
	switch name {
	case "egress":
		if c.Egress != nil {
			value = c.Egress.String() + "," + value
		}
		c.Egress = new(None)
		*c.Egress, err = ParseEgress(value)
	case "isolated":
		c.Isolated = new(value != "false")
		if value != "true" && value != "false" {
			err = errors.New("use true or false")
		}
	default:
		c.Lifetime = new(int64)
		*c.Lifetime, err = ParseLifetime(value)
	}
	return err
}

// Apply returns the changed fence. now is in Unix seconds.
func (c Change) Apply(f Fence, now int64) Fence {
	if c.Egress != nil {
		f.Egress, f.FromFile = *c.Egress, false
	}
	if c.Isolated != nil {
		f.Isolated = *c.Isolated
	}
	if c.Lifetime != nil {
		f.Expires = 0
		if *c.Lifetime != 0 {
			f.Expires = now + *c.Lifetime
		}
	}
	return f
}

// YieldTo returns the fence without a list that came from a file, if that file now has another one.
func (f Fence) YieldTo(w Written) Fence {
	if f.FromFile && w.Egress != Any {
		f.Egress, f.FromFile = Any, false
	}
	return f
}

// WithFile narrows the fence by a file. earlier is the file's list at the ship before: a list that stays the same does not
// undo a flag.
func (f Fence) WithFile(w Written, earlier Egress, now int64) Fence {
	if f.Egress != Any && w.Egress == earlier {
		w.Egress = Any
	}
	return f.Narrow(w.At(now))
}
