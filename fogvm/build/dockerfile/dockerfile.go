// Package dockerfile compiles a Dockerfile to a build plan, with BuildKit's own front end.
//
// Guarantees: stages, variables, here-documents and ONBUILD work as in Docker. A feature that the
// sandbox lacks causes an error or a warning with its line. The package reads no file and uses no
// network: images come from Options.Pull.
//
// Not supported: the front ends that "# syntax=" names. They are never fetched.
package dockerfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/moby/buildkit/client/llb"
	"github.com/moby/buildkit/frontend/dockerfile/dockerfile2llb"
	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/linter"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/moby/buildkit/solver/pb"
	"github.com/moby/buildkit/util/apicaps"
	dockerspec "github.com/moby/docker-image-spec/specs-go/v1"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/textfile"
)

// MaxBytes bounds a Dockerfile.
const MaxBytes = 1 << 20

// maxInstructions bounds the front end's work, which grows with the square of their number.
const maxInstructions = 2000

// Options of a compilation.
type Options struct {
	Target string            // the stage to build; "": the last
	Args   map[string]string // values of ARG
	Arch   string            // as GOARCH
	// Pull imports an image. It is called once for each image, one call at a time.
	Pull func(ctx context.Context, ref string) (*image.Image, error)
}

// Compiled is a Dockerfile that is ready to be executed.
type Compiled struct {
	Plan     *buildplan.Node
	Config   dockerspec.DockerOCIImageConfig
	Base     string // name of the image below the last stage; "" for scratch
	Warnings []string
}

// Error is a mistake in a Dockerfile, or the error of Options.Pull for one of its lines.
type Error struct {
	File string
	Line int
	Err  error
}

func (e *Error) Error() string { return fmt.Sprintf("%s:%d:1: %v", e.File, e.Line, e.Err) }
func (e *Error) Unwrap() error { return e.Err }

// Check returns the first mistake that can be found without pulling images, as an *Error.
func Check(name string, src []byte) error {
	_, _, err := readText(name, src, nil)
	return err
}

// readText returns a checked Dockerfile as UTF-8 with LF line ends, and parsed.
func readText(name string, src []byte, args map[string]string) ([]byte, *parser.Result, error) {
	if len(src) > MaxBytes {
		return nil, nil, &Error{name, 1, fmt.Errorf("the file is larger than %d bytes", MaxBytes)}
	}
	text := []byte(textfile.Decode(src))
	parsed, err := parser.Parse(bytes.NewReader(text))
	if err != nil {
		return nil, nil, &Error{name, errorLine(err), err}
	}
	if all := parsed.AST.Children; len(all) > maxInstructions {
		return nil, nil, &Error{name, all[maxInstructions].StartLine, fmt.Errorf("more than %d instructions", maxInstructions)}
	}
	stages, _, err := instructions.Parse(parsed.AST, linter.New(&linter.Config{SkipAll: true}))
	if err != nil {
		line := errorLine(err)
		return nil, nil, &Error{name, line, errors.New(strings.TrimPrefix(err.Error(), fmt.Sprintf("dockerfile parse error on line %d: ", line)))}
	}
	if len(stages) == 0 {
		return nil, nil, &Error{name, 1, errors.New("there is no FROM")}
	}
	return text, parsed, checkBudget(name, parsed, args, nil)
}

func errorLine(err error) int {
	if at := (*parser.LocationError)(nil); errors.As(err, &at) {
		for _, ranges := range at.Locations {
			if len(ranges) > 0 {
				return max(ranges[0].Start.Line, 1)
			}
		}
	}
	return 1
}

// Compile reads a Dockerfile, and pulls the images that its target needs. Name is used in
// messages. The error is an *Error.
func Compile(ctx context.Context, name string, src []byte, o Options) (*Compiled, error) {
	text, parsed, err := readText(name, src, o.Args)
	if err != nil {
		return nil, err
	}
	platform := ocispec.Platform{OS: "linux", Architecture: o.Arch}
	images := &resolver{options: o, pulled: map[string]*image.Image{}, check: func(img *image.Image) error { return checkBudget(name, parsed, o.Args, img) }}
	t := &translator{file: name, images: images, nodes: map[string]*buildplan.Node{}, names: map[*buildplan.Node]string{}}
	if syntax, _, _, ok := parser.DetectSyntax(text); ok && !strings.Contains(syntax, "docker/dockerfile") {
		t.addWarning(1, "the front end %s is not fetched: the file is read as a standard Dockerfile", syntax)
	}
	for _, arg := range slices.Sorted(maps.Keys(o.Args)) {
		if !bytes.Contains(text, []byte(arg)) && !strings.HasSuffix(strings.ToLower(arg), "_proxy") {
			t.addWarning(1, "the build argument %s is given, but the file has no such ARG", arg)
		}
	}
	res, err := dockerfile2llb.Dockerfile2LLB(ctx, text, dockerfile2llb.ConvertOpt{
		BuildArgs: maps.Clone(o.Args), Target: o.Target, BuildPlatforms: []ocispec.Platform{platform},
		SourceMap: llb.NewSourceMap(nil, name, "Dockerfile", text), TargetPlatform: &platform,
		MetaResolver: t.images, LLBCaps: supportedCapabilities(),
		Warn: func(_, _, _, _ string, _ []parser.Range) {}, // advice on style
	})
	if failed := (pullError{}); errors.As(err, &failed) {
		return nil, &Error{name, errorLine(err), failed.error}
	} else if beyond, ok := errors.AsType[*Error](err); ok {
		return nil, beyond
	} else if err != nil {
		return nil, &Error{name, errorLine(err), err}
	}
	graph, err := res.State.Marshal(ctx)
	if err != nil {
		return nil, &Error{name, 1, err}
	}
	plan, err := t.translateGraph(graph.ToPB())
	if err != nil {
		return nil, err
	}
	bottom := plan
	for bottom.IsStep() {
		bottom = bottom.Parent
	}
	return &Compiled{Plan: plan, Config: res.Image.Config, Base: t.names[bottom], Warnings: t.warnings}, nil
}

// supportedCapabilities tells the front end which optional operations it may emit. Without merging,
// COPY --link is a plain COPY. Devices are listed so that they are refused, not dropped.
func supportedCapabilities() *apicaps.CapSet {
	set := pb.Caps.CapSet(slices.DeleteFunc(pb.Caps.All(), func(c *apicaps.PBCap) bool {
		return c.ID != string(pb.CapExecMountBindReadWriteNoOutput) && c.ID != string(pb.CapExecMetaCDI)
	}))
	return &set
}
