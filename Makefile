# Everything a contributor or a machine runs. `make help` lists it.
SHELL := /bin/bash
NODES ?= 3
PATH := $(PATH):/usr/local/go/bin
export PATH NODES KEEP SEED

VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
# A first build compiles 900 packages. Without DWARF, which debuggers alone read, each takes
# an eighth less, and linking half as long; collecting the compiler's garbage less often
# saves some more. DEBUG=1 keeps DWARF and the table of symbols.
GOBUILD := GOGC=400 go build -trimpath -buildvcs=false -gcflags=all=$(if $(DEBUG),,-dwarf=false) -ldflags "$(if $(DEBUG),,-s -w )-X main.version=$(VERSION)"
ifdef QUICK
# For a first look: only the runtime and cryptography are optimised, and each compiler has one
# thread. Without C in net and os/user, form-guest shares its packages with the other programs.
GOBUILD := GOMAXPROCS=1 $(GOBUILD) -p $(shell nproc) -tags netgo,osusergo '-gcflags=all=-dwarf=false -N -l' \
	$(foreach p,runtime/... internal/... crypto/internal/... encoding/binary math/bits golang.org/x/crypto/scrypt,-gcflags=$(p)=-dwarf=false) \
	-ldflags "-s -w -X main.version=$(VERSION)"
endif

.PHONY: help build guest assemble deb setup up down demo fresh test check e2e fuzz sim sim-vm soak bench clean

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## \(.*\)/  make \1	\2/p' $(MAKEFILE_LIST)

build: guest ## form, formd and form-guest into bin/; DEBUG=1 for a debugger, QUICK=1 unoptimised
	$(GOBUILD) -o bin/ ./cmd/form ./cmd/formd

# Static, so it needs no C compiler either.
guest:
	@mkdir -p bin
	CGO_ENABLED=0 $(GOBUILD) -ldflags '-s -w' -o bin/ ./cmd/form-guest

# For scripts/prepare.sh, which names the file.
assemble:
	CGO_ENABLED=0 $(GOBUILD) -o "$(OUT)" ./scripts/assemble

deb: ## a Debian package in dist/
	@scripts/package/build.sh

setup: ## install what this machine lacks (Debian, Ubuntu)
	@scripts/setup.sh

up: ## a swarm on this machine: NODES=3; writes .demo/env
	@scripts/up.sh

down: ## end that swarm and leave nothing
	@scripts/down.sh

demo: ## the whole line in one go; KEEP=1 leaves it running
	@scripts/demo.sh

fresh: ## both README commands on a bare Debian root, also as a user and from the package (needs root)
	@scripts/fresh.sh
	@scripts/fresh.sh --user "make demo"
	@scripts/fresh.sh --deb

test: ## every test tier that fits in CI
	@scripts/test.sh

check: ## format, vet, staticcheck, architecture, tidy, unit tests with -race
	@scripts/check.sh

e2e: ## the line through real virtual machines
	@scripts/test.sh e2e

fuzz: ## every fuzz target for FUZZTIME=30s each
	@scripts/fuzz.sh

sim: ## every scenario of the simulator; SCENARIO=NAME SEED=N runs one, SEEDS=100 so many of each
	@scripts/sim.sh

sim-vm: build ## a scenario on real daemons and machines (needs root and QEMU); SCENARIO=NAME SEED=N
	@scripts/base.sh >/dev/null
	@bin/form sim run $(or $(SCENARIO),machines) --tier vm --base .cache/base.car $(if $(SEED),--seed $(SEED))

soak: build ## ten minutes of faults on seven real daemons (needs root); FOR=60s SEED=N
	@bin/form sim run soak --tier proc $(if $(FOR),--for $(FOR)) $(if $(SEED),--seed $(SEED))

bench: ## costs, one line a figure; BENCH=regexp runs some
	@scripts/bench.sh

clean: down ## remove what was built; the cache of images and tools stays
	rm -rf bin dist .demo
