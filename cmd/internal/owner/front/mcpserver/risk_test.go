package mcpserver

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func TestDataIsProtectedOrTheChangeIsRefused(t *testing.T) {
	owner, deployer := client.OwnersRights, client.RightsOf("deploy:db")
	for _, c := range []struct {
		name     string
		replicas int
		has      string // data, volumes, a silent node, an old one, or a disk that is left
		risk     risk
		rights   client.Rights
		want     string
	}{
		{"a ship over empty disks", 1, "", risk{replacesDisks: true}, deployer, "at once"},
		{"a delegate's ship", 1, "data", risk{replacesDisks: true}, deployer, "ask false [] [form disk restore db d1]"},
		{"an owner's ship", 1, "data", risk{replacesDisks: true}, owner, "ask true [] [form disk restore db d1]"},
		{"a ship to a silent node", 1, "silent", risk{replacesDisks: true}, deployer, "ask false [] [form disk restore db]"},
		{"a ship with fewer replicas", 2, "data", risk{replacesDisks: true, keepsReplicas: 1}, owner, "ask false [] [form scale db 2 --separate-data form disk restore db d1]"},
		{"fewer empty replicas", 3, "", risk{keepsReplicas: 1}, deployer, "at once"},
		{"fewer replicas on a silent node", 2, "silent", risk{keepsReplicas: 1}, deployer, "ask false [] [form scale db 2 --separate-data]"},
		{"a delegate removes volumes", 2, "data volumes", risk{keepsReplicas: 1}, deployer, "refuse"},
		{"an owner removes volumes", 3, "data volumes", risk{keepsReplicas: 1}, owner, "ask false [1 2] [form scale db 3 --separate-data --wait=all]"},
		{"deleting what never ran", 2, "", risk{deletes: true}, owner, "ask false [] []"},
		{"deleting one disk", 1, "data", risk{deletes: true}, owner, "ask false [0] []"},
		{"deleting a replica that has left its node", 1, "left", risk{deletes: true}, owner, "refuse"},
		{"deleting two disks", 2, "data written", risk{deletes: true, blank: []int{1}}, owner, "ask false [0 1] []"},
		{"deleting two replicas that have written nothing", 2, "data", risk{deletes: true, blank: []int{0, 1}}, owner, "ask false [] []"},
		{"removing replicas that have written nothing", 3, "data written", risk{keepsReplicas: 1, blank: []int{1, 2}}, deployer, "at once"},
		{"removing one that has data too", 3, "data", risk{keepsReplicas: 1, blank: []int{0, 1}}, deployer, "ask false [] [form scale db 3 --separate-data]"},
		{"new disks for two replicas with data", 2, "data written", risk{replacesDisks: true}, owner, "ask true [] [form disk restore db d1]"},
		{"a ship that drops commits", 1, "", risk{dropsCommits: true}, deployer, "ask false [] [form rollback db]"},
		{"deleting two replicas with volumes", 2, "data volumes", risk{deletes: true}, owner, "ask false [0 1] []"},
		{"deleting volumes that no node shows", 1, "volumes silent", risk{deletes: true}, owner, "refuse"},
		{"deleting volumes that the release does not use", 1, "data unused", risk{deletes: true}, owner, "refuse"},
		{"removing a replica with such volumes", 2, "data unused", risk{keepsReplicas: 1}, owner, "refuse"},
		{"a ship while no node runs the replica", 1, "idle", risk{replacesDisks: true}, owner, "ask false [] [form disk restore db]"},
		{"removing volumes that no node runs", 2, "idle volumes", risk{keepsReplicas: 1}, owner, "refuse"},
		{"a ship that hides a folder", 1, "data", risk{hides: []string{"/data"}}, deployer, "ask false [] [form ship P --name db]"},
		{"a ship that turns copies off", 1, "data copies", risk{keepsCopies: 1}, deployer, "ask false [] [form update db --replicate sync,copies=3]"},
		{"the same while the holder is dead", 1, "silent copies", risk{keepsCopies: 1}, owner, "refuse"},
		{"a ship that wants only the copies that exist", 1, "data copies", risk{keepsCopies: 2}, deployer, "at once"},
		{"a ship that makes written files ephemeral", 1, "data written", risk{givesUp: []string{"/"}}, owner, "ask true [] []"},
		{"the same before anything is written", 1, "data", risk{givesUp: []string{"/"}}, deployer, "at once"},
		{"a ship that hides an empty one", 1, "", risk{hides: []string{"/data"}}, deployer, "at once"},
	} {
		i, node := api.Instance{Name: "db", Pack: "P", Desired: api.Desired{Replicas: c.replicas}}, stmt.Key{1}
		if strings.Contains(c.has, "volumes") {
			i.Spec.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}
		}
		var survey client.DiskSurvey
		for slot := range c.replicas {
			switch i.Replicas = append(i.Replicas, api.Replica{Slot: slot, Node: node, Phase: "running"}); {
			case strings.Contains(c.has, "silent"):
				survey.Silent = []stmt.Key{node}
			case c.has == "left":
				i.Replicas, survey.Disks = nil, []client.NodeDisk{{State: api.DiskAside}}
			case strings.Contains(c.has, "idle"):
				i.Replicas, survey.Idle = nil, append(survey.Idle, slot)
			default:
				survey.Disks = append(survey.Disks, client.NodeDisk{Slot: slot, Name: "d1", State: api.DiskInUse, HasData: c.has != ""})
			}
		}
		if strings.Contains(c.has, "written") {
			i.Replicas[0].Written = codes.WrittenData
		}
		if strings.Contains(c.has, "unused") {
			survey.Disks = append(survey.Disks, client.NodeDisk{Node: node, Slot: c.replicas - 1, State: api.DiskVolumesLeft, HasData: true})
		}
		if strings.Contains(c.has, "copies") {
			i.Spec.Replicate, i.Protection = "sync", []api.Protection{{Wanted: 2, Copies: []api.Copy{{}}, Holder: node}}
		}
		c.risk.instance = i
		p, err := (&Server{}).planProtection(c.risk, survey, c.rights)
		got := fmt.Sprint("ask ", len(p.checkpoint) > 0, p.backups, p.wayBack)
		if err != nil {
			got = "refuse"
		} else if len(p.explains) == 0 {
			got = "at once"
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestTheQuestionBeforeADeletionNamesTheCheckpoints(t *testing.T) {
	i := api.Instance{Name: "db", Desired: api.Desired{Replicas: 1}, Replicas: []api.Replica{{Ready: true}}}
	survey := client.DiskSurvey{Disks: []client.NodeDisk{{Name: "golden", State: api.DiskCheckpoint}}}
	p, err := (&Server{}).planProtection(risk{instance: i, deletes: true}, survey, client.OwnersRights)
	must(t, err)
	if !strings.Contains(strings.Join(p.explains, " "), "No backup has its checkpoints, which are deleted for good") {
		t.Errorf("the question is %q", p.explains)
	}
}

func TestTheWayBackOmitsWhatTheNodesHaveUndone(t *testing.T) {
	runs, undone := api.Replica{Pack: "new"}, api.Replica{Pack: "old", Undone: "it exits"}
	p := protection{wayBack: []string{"scale", "restore"}, scaleBack: []string{"scale"}}
	for _, c := range []struct {
		want     string
		instance api.Instance
	}{
		{"[scale restore]", api.Instance{Replicas: []api.Replica{runs, runs}}},
		{"[form disk rollback db scale]", api.Instance{Code: codes.Undone, Replicas: []api.Replica{runs, undone}}},
		{"[scale restore]", api.Instance{Code: codes.OverQuota, Replicas: []api.Replica{{Pack: "old"}}}},
		{"[scale]", api.Instance{Code: codes.Undone, Replicas: []api.Replica{undone, undone}}},
	} {
		want, i := c.want, c.instance
		i.Name, i.Pack = "db", "new"
		out := outcome{result: AIAgent{}.summarise(i), isUndone: appinfo.IsUndoneEverywhere(i)}
		if got := fmt.Sprint((&Server{}).wayBackAfter(out, i, p)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if e := await.ExplainUndo(&usererr.Error{}, i, &await.Shipped{ReplacesDisk: true}); strings.Contains(e.Text, "previous disks") != out.isUndone {
			t.Errorf("with the way back %s, the error says %q", want, e.Text)
		}
	}
}

func TestShipHasEachFlagThatItsRefusalsName(t *testing.T) {
	r, flags, err := shipInput{Ephemeral: []string{"/app/build"}, NewDisk: true, DropCommits: true, SeparateData: true, BuildArgs: map[string]string{"V": ""}}.request()
	must(t, err)
	if got, want := strings.Join(flags, " "), "--ephemeral=/app/build --build-arg V= --drop-commits --new-disk --separate-data"; got != want {
		t.Errorf("the flags are %q, want %q", got, want)
	}
	if !r.NewDisk || !r.DropCommits || !r.SeparateData || fmt.Sprint(r.Overrides) != "--ephemeral=/app/build" {
		t.Errorf("the request is %+v", r)
	}
	if _, _, err := (shipInput{Ephemeral: []string{"build"}}).request(); client.ExitCode(err) != api.ExitUsage {
		t.Errorf("a relative path: %v", err)
	}
}
