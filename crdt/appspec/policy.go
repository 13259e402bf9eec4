package appspec

import (
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/idle"
)

// Policy is what the owner has decided for all releases. A rollback leaves it as it is, and a restore brings it back.
type Policy struct {
	Name     string   // DNS label; not unique between owners
	Replicas int      // 0…MaxReplicas
	SSHKeys  []string // authorized_keys lines for every user
	Region   string   // a node must be in it; "" = anywhere
	// Voters are the nodes whose majority counts for stop-minority and fence. They are distinct,
	// and their number is odd and at most MaxVoters.
	Voters []stmt.Key

	// Operators are the hosts that the owner names: nodes, operators that the root key has assigned, and
	// keys that vouch for nodes. If there are none, any member node may run the instance, and AnyHost
	// tells whether the owner has chosen that.
	Operators []stmt.Key
	AnyHost   bool
	// PackProofs show that the owner knows the content of its latest packs; see cmd/internal/node/replicas/packaccess.
	PackProofs []string
	// PublicChain lets ingress nodes give the instance's signed statements to anybody.
	PublicChain bool
	// Private keeps the public ports of Expose from the ingress, as for a copy.
	Private bool `json:",omitzero"`
	// Networks decide which of the owner's instances are peers on the mesh; see crdt/reach.
	Networks []string `json:",omitempty"`
	// Grant is nil unless the instance is confidential; but see IsConfidential.
	Grant *Grant
	// Fence limits the guests; set it with SetFence. A View adds the membership's fence.
	Fence fence.Fence `json:",omitzero"`

	// Replicate is one of the Replicate constants; "" is like ReplicateOff. Copies is how many nodes
	// should have each replica's disks, including the replica's own; 0 = DefaultCopies.
	Replicate string
	Copies    int
	// Backups shows how often nodes back the instance up.
	Backups Backups
	// Sleep lets idle replicas sleep until they are asked.
	Sleep idle.Seconds `json:",omitzero"`
	// JobsPaused lets the scheduled jobs run only on request.
	JobsPaused bool

	// Needs names the owner's instances that a restore starts before this one. Nodes ignore it.
	Needs []string
	// KitKeys marks those SSHKeys that come from a kit of the owner. Nodes ignore it.
	KitKeys []string
	// Origin tells the owner and the delegates, and nobody else, which folder or image the instance came from. Build has
	// the flags that later builds keep. Nodes ignore both.
	Origin string   `json:",omitempty"`
	Build  []string `json:",omitempty"`

	// Delegates are other keys that may change the instance. They cannot delete it or change its
	// delegates. An Author sorts them. They stand in the root, beside the keys.
	Delegates []stmt.Key
	// Unknown has the keys that this version cannot read, as canonical CBOR. An Author preserves
	// them.
	Unknown map[string][]byte
}

var policyKeys = []key{
	value("name", func(s *Spec) *string { return &s.Name }, stmt.Text, stmt.IsLabel),
	value("replicas", func(s *Spec) *int { return &s.Replicas }, readInt, isValidReplicas),
	list("ssh", func(s *Spec) *[]string { return &s.SSHKeys }, readTexts, anyValue),
	value("region", func(s *Spec) *string { return &s.Region }, stmt.Text, IsValidWord),
	list("voters", func(s *Spec) *[]stmt.Key { return &s.Voters }, ReadKeys, isValidVoters).ofOwner(),
	list("operators", func(s *Spec) *[]stmt.Key { return &s.Operators }, ReadKeys, anyValue).ofOwner(),
	flag("anyhost", func(s *Spec) *bool { return &s.AnyHost }).ofOwner(),
	list("proofs", func(s *Spec) *[]string { return &s.PackProofs }, readTexts, anyValue),
	flag("publicchain", func(s *Spec) *bool { return &s.PublicChain }).ofOwner(),
	flag("private", func(s *Spec) *bool { return &s.Private }).ofOwner(),
	list("networks", func(s *Spec) *[]string { return &s.Networks }, readTexts, anyValue).ofOwner(),
	value(keyGrant, func(s *Spec) **Grant { return &s.Grant }, readGrant, (*Grant).isValid).signedBy((*differ).diffGrant).ofOwner(),
	value(KeyFence, func(s *Spec) *fence.Fence { return &s.Fence }, readFence, fence.Fence.IsValid).signedBy((*differ).diffFence).ofOwner(),
	value("replicate", func(s *Spec) *string { return &s.Replicate }, stmt.Text, isValidReplicate),
	value("copies", func(s *Spec) *int { return &s.Copies }, readInt, isValidCopies),
	value("backups", func(s *Spec) *Backups { return &s.Backups }, readStruct[Backups], Backups.isValid),
	value("sleep", func(s *Spec) *idle.Seconds { return &s.Sleep }, readStruct[idle.Seconds], func(v idle.Seconds) bool { return v != 0 && v.IsValid() }),
	flag("jobspaused", func(s *Spec) *bool { return &s.JobsPaused }),
	list("needs", func(s *Spec) *[]string { return &s.Needs }, readTexts, anyValue),
	list("kitkeys", func(s *Spec) *[]string { return &s.KitKeys }, readTexts, anyValue),
	value("origin", func(s *Spec) *string { return &s.Origin }, stmt.Text, anyValue),
	list("build", func(s *Spec) *[]string { return &s.Build }, readTexts, anyValue),
}
