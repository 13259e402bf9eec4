# All tasks for contributors and CI. `make help` lists them.
SHELL := /bin/bash
NODES ?= 3
PATH := $(PATH):/usr/local/go/bin
export PATH NODES KEEP SEED RACE

VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
# A first build compiles 1,500 packages. Omitting DWARF, which only debuggers read, saves an eighth of
# the compile time and half of the link time. GOGC saves a little more. DEBUG=1 keeps DWARF and the
# symbol table. The tag grpcnotrace lets the linker drop unused methods; see scripts/archtest/size_test.go.
GOBUILD := GOGC=400 go build -trimpath -buildvcs=false -tags grpcnotrace -gcflags=all=$(if $(DEBUG),,-dwarf=false) -ldflags "$(if $(DEBUG),,-s -w )-X main.version=$(VERSION)"
ifdef QUICK
# QUICK=1 shortens a first build: it optimises only the runtime and cryptography, and gives each
# compiler one thread. Without cgo in net and os/user, form-guest shares its compiled packages with
# the other programs.
GOBUILD := GOMAXPROCS=1 $(GOBUILD) -p $(shell nproc) -tags grpcnotrace,netgo,osusergo '-gcflags=all=-dwarf=false -N -l' \
	$(foreach p,runtime/... internal/... crypto/internal/... encoding/binary math/bits golang.org/x/crypto/scrypt,-gcflags=$(p)=-dwarf=false) \
	-ldflags "-s -w -X main.version=$(VERSION)"
endif

.PHONY: help build guest assemble deb release setup up down demo fresh test test-all test-servers check e2e fuzz sim sim-vm soak bench clean

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## \(.*\)/  make \1	\2/p' $(MAKEFILE_LIST)

build: guest ## build form, formd and the guests' programs into bin/; DEBUG=1 for a debugger, QUICK=1 unoptimised
	$(GOBUILD) -o bin/ ./cmd/form ./cmd/formd

# The guests' programs are static, so they need no C compiler.
guest:
	@mkdir -p bin
	CGO_ENABLED=0 $(GOBUILD) -ldflags '-s -w' -o bin/ ./cmd/form-guest ./cmd/form-guest-confidential

# scripts/prepare.sh calls this target and sets OUT.
assemble:
	CGO_ENABLED=0 $(GOBUILD) -o "$(OUT)" ./scripts/assemble

deb: ## build a Debian package in dist/
	@scripts/package/build.sh

release: ## write everything that a user downloads into dist/release; RELEASE_URL=ADDRESS where it will be published
	@scripts/release/build.sh

setup: ## install missing system packages (Debian, Ubuntu)
	@scripts/setup.sh

up: ## start a swarm on this machine and write .demo/env; NODES=3
	@scripts/up.sh

down: ## stop that swarm and remove its files
	@scripts/down.sh

demo: ## start a swarm, ship an app, kill a node and see it recover; KEEP=1 leaves it running
	@scripts/demo.sh

fresh: ## run both README commands on a bare Debian root, also as a user and from the package (needs root)
	@scripts/fresh.sh
	@scripts/fresh.sh --user "make demo"
	@scripts/fresh.sh --deb

test: ## run make check with the race detector, the slow tests and the end-to-end tests, as CI does
	@scripts/test.sh $(PARTS)

test-all: ## run make test and the tests that only a release needs; PARTS="source packages release servers e2e apps kills" selects
	@FORMATION_ALL=1 scripts/test.sh $(PARTS)

test-servers: ## install a release on emulated servers with KVM (needs root); SUITES="bookworm trixie"
	@FORMATION_ALL=1 scripts/test.sh servers

check: ## check format, vet, staticcheck, architecture and go.mod; run the quick tests; RACE=1 with the race detector
	@scripts/check.sh

e2e: ## run the end-to-end tests on real VMs
	@scripts/test.sh e2e

fuzz: ## run every fuzz target for FUZZTIME=30s each
	@scripts/fuzz.sh

sim: ## run every simulator scenario; SCENARIO=NAME SEED=N runs one, SEEDS=100 runs 100 seeds of each
	@scripts/sim.sh

sim-vm: build ## run a scenario on real daemons and VMs (needs root and QEMU); SCENARIO=NAME SEED=N
	@scripts/base.sh >/dev/null
	@bin/form sim run $(or $(SCENARIO),machines) --tier vm --base .cache/base.car $(if $(SEED),--seed $(SEED))

soak: build ## inject faults into seven real daemons for ten minutes (needs root); FOR=60s SEED=N
	@bin/form sim run soak --tier proc $(if $(FOR),--for $(FOR)) $(if $(SEED),--seed $(SEED))

bench: ## run the benchmarks, one line per figure; BENCH=regexp selects some
	@scripts/bench.sh

clean: down ## remove build output, but keep the cache of images and tools
	rm -rf bin dist .demo
