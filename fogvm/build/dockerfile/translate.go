package dockerfile

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/moby/buildkit/solver/pb"
	"github.com/opencontainers/go-digest"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/store/formfile"
)

// A translator turns BuildKit's graph of operations (LLB) into a plan.
type translator struct {
	file     string
	images   *resolver
	nodes    map[string]*buildplan.Node // by digest of the operation
	names    map[*buildplan.Node]string // of images
	warnings []string
}

func (t *translator) addWarning(line int, format string, args ...any) {
	t.warnings = append(t.warnings, fmt.Sprintf("%s:%d:1: warning: %s", t.file, line, fmt.Sprintf(format, args...)))
}

type inputs []*buildplan.Node

func (in inputs) at(index int64) *buildplan.Node {
	if index < 0 {
		return nil
	}
	return in[index]
}

// stepCounter is how the front end starts the name of a step: "[build 2/5] ".
var stepCounter = regexp.MustCompile(`^\[[^\]]*\] `)

// translateGraph relies on the order of a definition: inputs come first, and the last
// operation only names the result. An empty definition is scratch.
func (t *translator) translateGraph(graph *pb.Definition) (*buildplan.Node, error) {
	for _, raw := range graph.Def {
		var op pb.Op
		if err := op.UnmarshalVT(raw); err != nil {
			return nil, &Error{t.file, 1, err}
		}
		var in inputs
		for _, input := range op.Inputs {
			in = append(in, t.nodes[input.Digest])
		}
		id := digest.FromBytes(raw).String()
		n := &buildplan.Node{Line: 1}
		if places := graph.GetSource().GetLocations()[id].GetLocations(); len(places) > 0 && len(places[0].Ranges) > 0 {
			n.Line = int(places[0].Ranges[0].Start.Line)
		}
		if name := graph.Metadata[id].GetDescription()["llb.customname"]; !strings.HasPrefix(name, "[internal]") {
			n.Text = stepCounter.ReplaceAllString(name, "")
		}
		var err error
		switch op := op.Op.(type) {
		case nil:
			return in[0], nil
		case *pb.Op_Source:
			err = t.translateSource(n, op.Source)
		case *pb.Op_Exec:
			err = t.translateRun(n, op.Exec, in)
		case *pb.Op_File:
			err = translateActions(n, op.File, in)
		default:
			err = errNeedsBuildKit
		}
		if len(t.nodes) == buildplan.MaxSteps {
			err = fmt.Errorf("the build has more than %d steps; join RUN instructions", buildplan.MaxSteps)
		}
		if err != nil {
			return nil, &Error{t.file, n.Line, err}
		}
		t.nodes[id] = n
	}
	return nil, nil
}

const buildElsewhere = "build the image with Docker, and ship the file that docker save writes"

var errNeedsBuildKit = errors.New("this instruction needs BuildKit's daemon; " + buildElsewhere)

func (t *translator) translateSource(n *buildplan.Node, source *pb.SourceOp) error {
	scheme, name, _ := strings.Cut(source.Identifier, "://")
	attrs := source.Attrs
	switch scheme {
	case "local":
		n.Context = true
	case "docker-image":
		img := t.images.pulled[name]
		if img == nil {
			return fmt.Errorf("the image %s is used before its FROM", name)
		}
		n.Image, t.names[n] = img.Layers, img.Name
	case "http", "https":
		n.Download = &buildplan.Download{URL: source.Identifier, Name: attrs[pb.AttrHTTPFilename], Checksum: attrs[pb.AttrHTTPChecksum]}
	case "git":
		_, fragment, _ := strings.Cut(name, "#")
		ref, folder, _ := strings.Cut(fragment, ":")
		n.Git = &buildplan.Git{
			URL: attrs[pb.AttrFullRemoteURL], Ref: ref, Folder: folder, Commit: attrs[pb.AttrGitChecksum],
			KeepGitDir: attrs[pb.AttrKeepGitDir] == "true", Submodules: attrs[pb.AttrGitSkipSubmodules] != "true",
		}
	default:
		return errNeedsBuildKit
	}
	return nil
}

func (t *translator) translateRun(n *buildplan.Node, exec *pb.ExecOp, in inputs) error {
	switch {
	case exec.Security == pb.SecurityMode_INSECURE:
		return errors.New("RUN --security=insecure would leave the sandbox; " + buildElsewhere)
	case len(exec.CdiDevices) > 0:
		return errors.New("RUN --device: the sandbox has no devices; " + buildElsewhere)
	}
	meta := exec.Meta
	run := &buildplan.Run{Args: meta.Args, Env: meta.Env, Dir: meta.Cwd, User: meta.User, NoNetwork: exec.Network == pb.NetMode_NONE}
	if p := meta.ProxyEnv; p != nil {
		for _, v := range [][2]string{
			{"http_proxy", p.HttpProxy}, {"https_proxy", p.HttpsProxy}, {"ftp_proxy", p.FtpProxy}, {"no_proxy", p.NoProxy}, {"all_proxy", p.AllProxy},
		} {
			if v[1] != "" {
				run.Proxies = append(run.Proxies, v[0]+"="+v[1], strings.ToUpper(v[0])+"="+v[1])
			}
		}
	}
	for _, m := range exec.Mounts {
		mount := buildplan.Mount{Target: m.Dest, Source: m.Selector, ReadOnly: m.Readonly}
		switch m.MountType {
		case pb.MountType_BIND:
			if m.Dest == "/" {
				n.Parent = in.at(m.Input)
				continue
			}
			mount.Type, mount.From = formfile.MountBind, in.at(m.Input)
		case pb.MountType_CACHE:
			mount.Type, mount.From, mount.Mode = formfile.MountCache, in.at(m.Input), 0o755
			mount.ID = strings.TrimPrefix(m.CacheOpt.ID, "/") // the slash ends an empty namespace
		case pb.MountType_TMPFS:
			mount.Type = formfile.MountTmpfs
		case pb.MountType_SECRET:
			s := m.SecretOpt
			mount.Type, mount.ID, mount.Required = formfile.MountSecret, s.ID, !s.Optional
			mount.UID, mount.GID, mount.Mode = int(s.Uid), int(s.Gid), s.Mode
		case pb.MountType_SSH:
			const noAgent = "RUN --mount=type=ssh: a step gets no SSH agent; give it a key with --mount=type=secret"
			if !m.SSHOpt.Optional {
				return errors.New(noAgent)
			}
			t.addWarning(n.Line, noAgent)
			continue
		default:
			return errNeedsBuildKit
		}
		run.Mounts = append(run.Mounts, mount)
	}
	for _, s := range exec.Secretenv {
		run.Mounts = append(run.Mounts, buildplan.Mount{Type: formfile.MountSecret, ID: s.ID, Env: s.Name, Required: !s.Optional})
	}
	n.Run = run
	return nil
}

// translateActions relies on the front end chaining the actions of one instruction: each
// changes the result of the one before it.
func translateActions(n *buildplan.Node, file *pb.FileOp, in inputs) error {
	n.Parent = in.at(file.Actions[0].Input)
	for _, action := range file.Actions {
		var a buildplan.Action
		switch x := action.Action.(type) {
		case *pb.FileAction_Mkdir:
			a = buildplan.Action{Kind: buildplan.MakeDir, Dest: x.Mkdir.Path, Mode: int(x.Mkdir.Mode), Owner: formatOwner(x.Mkdir.Owner)}
		case *pb.FileAction_Mkfile:
			a = buildplan.Action{Kind: buildplan.MakeFile, Dest: x.Mkfile.Path, Mode: int(x.Mkfile.Mode), Content: x.Mkfile.Data}
		case *pb.FileAction_Copy:
			c := x.Copy
			a = buildplan.Action{
				Kind: buildplan.Copy, Dest: c.Dest, Owner: formatOwner(c.Owner), Mode: int(c.Mode), ModeText: c.ModeStr,
				From: in.at(action.SecondaryInput), Source: c.Src, Wildcards: c.AllowWildcard, FollowLinks: c.FollowSymlink,
				FolderContents: c.DirCopyContents, Unpack: c.AttemptUnpackDockerCompatibility,
				Include: c.IncludePatterns, Exclude: c.ExcludePatterns, Required: c.RequiredPaths,
			}
		default:
			return errNeedsBuildKit
		}
		n.Actions = append(n.Actions, a)
	}
	return nil
}

func formatOwner(owner *pb.ChownOpt) string {
	var parts []string
	for _, part := range []*pb.UserOpt{owner.GetUser(), owner.GetGroup()} {
		if named := part.GetByName(); named != nil {
			parts = append(parts, named.Name)
		} else if part != nil {
			parts = append(parts, strconv.Itoa(int(part.GetByID())))
		}
	}
	return strings.Join(parts, ":")
}
