package ship

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// Two apps may have the same name by chance, so an instance remembers its origin. The origin is in the spec, where it
// changes no pack, and is encrypted to the keys that may ship.

// origin is where an instance's files came from: an image's repository, or a folder.
type origin struct {
	Image  string           `json:"image,omitempty"`
	Folder *checkout.Origin `json:"folder,omitempty"`

	machine    string
	hasOwnName bool // see checkout.Origin.Continues
}

// maxOriginBytes leaves room for the encryption to all delegates, in one value of a spec.
const maxOriginBytes = 1536

func readFolderOrigin(ctx context.Context, c *client.Client, f packer.Folder) (*origin, error) {
	return readOrigin(ctx, c, f.Dir, f.File, f.HasOwnName())
}

func readOrigin(ctx context.Context, c *client.Client, dir, file string, hasOwnName bool, parts ...string) (*origin, error) {
	host, err := os.Hostname()
	if err != nil {
		return nil, err
	}
	machine := host + ":" + c.Config().Store.Dir
	folder, err := checkout.ReadOrigin(ctx, machine, dir, file, parts...)
	if err != nil {
		return nil, fmt.Errorf("read the origin of %s: %w", dir, err)
	}
	return &origin{Folder: &folder, machine: machine, hasOwnName: hasOwnName}, nil
}

// continues reports whether o is the same app as earlier, which may be nil.
func (o *origin) continues(earlier *origin) bool {
	if earlier == nil {
		return true
	}
	if o.Folder == nil || earlier.Folder == nil {
		return o.Image == earlier.Image
	}
	return o.Folder.Continues(*earlier.Folder, o.hasOwnName)
}

// describe prefers the place on a machine, which may be "".
func (o *origin) describe(machine string) string {
	if o.Folder == nil {
		return "the image " + o.Image
	}
	if here := o.Folder.PlaceOn(machine); here.Dir != "" {
		return "the folder " + here.Dir
	}
	return "the folder " + o.Folder.Places[0].Dir + " of an earlier ship"
}

// openOrigin returns nil if a spec has no origin that the caller can read. That is so for a delegate that the owner has
// added since the last release, and for the backup of another owner.
func openOrigin(c *client.Client, s appspec.Spec) (*origin, error) {
	key, err := c.Key()
	if err != nil {
		return nil, err
	}
	var o origin
	raw, err := base64.RawStdEncoding.DecodeString(s.Origin)
	if err != nil || len(raw) < len(stmt.ID{}) {
		return nil, nil
	}
	frame, err := seal.Open(key, raw[len(stmt.ID{}):], stmt.ID(raw))
	if err != nil || json.Unmarshal(frame.Value(), &o) != nil || o.Image == "" && (o.Folder == nil || len(o.Folder.Places) == 0) {
		return nil, nil
	}
	return &o, nil
}

// sealOrigin returns a appspec.Spec.Origin. It is "" if even one path is too long.
func sealOrigin(o origin, owner stmt.Key, delegates []stmt.Key) (string, error) {
	text, err := json.Marshal(o)
	switch {
	case err != nil:
		return "", err
	case len(text) > maxOriginBytes && o.Folder != nil && len(o.Folder.Places) > 1:
		shorter := *o.Folder
		shorter.Places, o.Folder = shorter.Places[:1], &shorter
		return sealOrigin(o, owner, delegates)
	case len(text) > maxOriginBytes:
		return "", nil
	}
	const step = 256 // the length must not tell that of a path
	frame, err := seal.New(append(text, bytes.Repeat([]byte{' '}, -len(text)&(step-1))...))
	if err != nil {
		return "", err
	}
	box, _, err := seal.Box(frame, owner, delegates)
	sum := frame.Sum()
	return base64.RawStdEncoding.EncodeToString(append(sum[:], box...)), err
}

// planOrigin refuses a pack of another origin, unless the request names the instance. It returns the instance's next
// appspec.Spec.Origin.
func planOrigin(ctx context.Context, c *client.Client, p *Plan, owner stmt.Key) (string, error) {
	r, now := p.request, cmp.Or(p.request.folder.origin, p.request.Project.origin)
	if image := r.Draft.Repository(); image != "" {
		now = &origin{Image: image}
	}
	if now == nil && r.Draft.Root == nil && r.Draft.ID.Defined() && !r.Pack.Defined() {
		var err error
		if now, err = recallOrigin(ctx, c, r.Draft.ID); err != nil {
			return "", err
		}
	}
	if now == nil {
		return p.Before.Origin, nil
	}
	earlier, err := openOrigin(c, p.Before)
	if err != nil {
		return "", err
	}
	isSamePack := p.Pack.String() == p.Before.Pack
	switch {
	case earlier == nil && p.Before.Origin != "":
		if limited, err := c.HasLimitedKey(); limited || err != nil { // it must not replace what it cannot check
			return p.Before.Origin, err
		}
	case earlier == nil:
	case now.continues(earlier):
		if now.Folder == nil {
			if isSamePack {
				return p.Before.Origin, nil
			}
			break
		}
		// A ship that changes nothing signs nothing, unless the folder has moved.
		if was := earlier.Folder.PlaceOn(now.machine); isSamePack && (was.Dir == "" || was.Dir == now.Folder.Places[0].Dir) {
			return p.Before.Origin, nil
		}
		now = &origin{Folder: new(now.Folder.JoinedWith(*earlier.Folder))}
	case r.namesInstance():
	case isSamePack: // a copy, which replaces nothing yet
		return p.Before.Origin, nil
	default:
		return "", usererr.Errorf(api.ExitUsage, "%s came from %s, and %s seems to be another app; nothing was changed",
			p.Before.Name, earlier.describe(now.machine), now.describe(now.machine)).
			Hint("to run it as a second app, add another name, such as --name %s-2", p.Before.Name).
			Hint("to let it replace %s, and get its data, secrets and domains, add --name %[1]s", p.Before.Name)
	}
	return sealOrigin(*now, owner, p.Before.Delegates)
}

// namesInstance reports whether the owner has said which instance gets the pack.
func (r Request) namesInstance() bool { return r.Name != "" || r.Instance != "" }
