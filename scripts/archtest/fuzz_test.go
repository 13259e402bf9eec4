package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// decoders lists the functions that parse bytes from peers, guests or the disk. Each row names the
// fuzz target that reaches the function, or the reason why it needs none.
var decoders = []struct{ dir, fn, fuzz, reason string }{
	{"crdt/internal/state", "decodeNode", "FuzzApply", ""},
	{"crdt/internal/state", "decodeClaim", "FuzzApply", ""},
	{"crdt/internal/state", "decodeOwner", "FuzzApply", ""},
	{"crdt/internal/state", "DecodeSpec", "FuzzRecord", ""},
	{"crdt/internal/state", "decodeSpec", "FuzzApply", ""},
	{"crdt/internal/state", "readOps", "FuzzApply", ""},
	{"crdt/internal/state", "decodeSecret", "FuzzApply", ""},
	{"crdt/internal/state", "DecodeBody", "FuzzApply", ""},
	{"cmd/internal/jobs/runner", "readMessage", "FuzzReadMessage", ""},
	{"internal/schedule", "Parse", "FuzzParse", ""},
	{"crdt/internal/state", "readFallback", "FuzzApply", ""},
	{"crdt/internal/state", "readBackups", "FuzzApply", ""},
	{"crdt/internal/state", "readGrant", "FuzzApply", ""},
	{"internal/domain", "Parse", "FuzzParse", ""},
	{"cmd/internal/sitedns", "parseOwners", "FuzzOwners", ""},
	{"cmd/internal/sitepass", "Parse", "FuzzParse", ""},
	{"cmd/internal/accesslog", "parseSegment", "FuzzEntry", ""},
	{"cmd/internal/accesslog", "readSegment", "FuzzEntry", ""},
	{"internal/custody", "ReadMessage", "FuzzCall", ""},
	{"internal/custody", "ReadMark", "FuzzCall", ""},
	{"crdt/internal/state", "readInt", "FuzzApply", ""},
	{"crdt/internal/state", "decodeVouch", "FuzzApply", ""},
	{"crdt/internal/state", "decodePublication", "FuzzApply", ""},
	{"crdt/internal/state", "readTexts", "FuzzApply", ""},
	{"crdt/internal/state", "readKeys", "FuzzApply", ""},
	{"crdt/internal/statesync", "decodeGossip", "FuzzGossip", ""},
	{"crdt/internal/state", "decodeAEFrame", "FuzzAntiEntropy", ""},
	{"crdt/internal/statesync", "readFrames", "FuzzLog", ""},
	{"crdt/internal/statesync", "decodeAgeing", "FuzzAgeing", ""},
	{"crdt/internal/statesync", "decodeOmitted", "FuzzOmitted", ""},
	{"crdt/internal/statesync", "decodeEquivocations", "FuzzEquivocations", ""},
	{"crdt/internal/state", "ParseDocID", "", "a fixed length of base32; it accepts only what it would write"},
	{"crdt/internal/statesync", "readSmall", "", "bounds a file, and interprets nothing"},
	{"internal/livemove", "Stream.readFrame", "FuzzStream", ""},
	{"internal/keyrelay", "Relay.Serve", "FuzzStream", ""},
	{"internal/keyrelay", "Relay.exchange", "FuzzStream", ""},
	{"internal/copies", "readMessage", "FuzzMessages", ""},
	{"internal/copies", "readRequest", "FuzzMessages", ""},
	{"internal/copies", "readAnswer", "FuzzMessages", ""},
	{"internal/copies", "decodeMembership", "FuzzMessages", ""},
	{"crdt/stmt", "Peek", "FuzzVerify", ""},
	{"crdt/stmt", "PeekHint", "FuzzPeekHint", ""},
	{"crdt/stmt", "PeekOperators", "FuzzPeekOperators", ""},
	{"crdt/stmt", "decodeFixed", "FuzzVerify", ""},
	{"crdt/stmt", "ParseTicket", "FuzzTicket", ""},
	{"crdt/stmt", "DecodeHello", "FuzzHello", ""},
	{"crdt/stmt", "ParseKey", "", "a fixed length behind libp2p's own parser"},
	{"crdt/policy", "ParsePort", "FuzzParsePort", ""},
	{"crdt/policy", "parseFormer", "FuzzFormerDomains", ""},
	{"crdt/policy", "parseKey", "", "a fixed length of strict base64"},
	{"crdt/policy", "parseAddr", "", "behind netip's parser"},
	{"crdt/names", "Parse", "FuzzParse", ""},
	{"crdt/names", "ParseLabel", "FuzzParse", ""},
	{"p2p", "readHello", "FuzzHello", ""},
	{"p2p", "readVerdict", "FuzzHello", ""},
	{"p2p", "readProof", "FuzzHello", ""},
	{"p2p", "parseListen", "", "the operator's own flag"},
	{"p2p/exchange", "readRequest", "FuzzReadRequest", ""},
	{"p2p/exchange", "decodeRead", "FuzzDecodeRequests", ""},
	{"p2p/exchange", "decodeEntries", "FuzzDecodeRequests", ""},
	{"p2p/exchange", "decodeHave", "FuzzDecodeHave", ""},
	{"p2p/exchange", "readOther", "FuzzDecodeHave", ""},
	{"store", "decodeNode", "FuzzDecodeRoot", ""},
	{"store", "decodeRoot", "FuzzDecodeRoot", ""},
	{"store", "ReadRoot", "FuzzDecodeRoot", ""},
	{"store", "decodeIPFSRoot", "FuzzReadIPFSRoot", ""},
	{"store", "ReadIPFSRoot", "FuzzReadIPFSRoot", ""},
	{"store", "parseInterior", "FuzzInterior", ""},
	{"store", "readCAR", "FuzzImport", ""},
	{"store", "readAt", "", "copies bytes of a verified file"},
	{"fogvm/guest", "ReadFrame", "FuzzFrames", ""},
	{"fogvm/guest", "readJSON", "FuzzFrames", ""},
	{"fogvm/guest", "ReadNews", "FuzzNews", ""},
	{"fogvm/guest", "ReadMeshReport", "FuzzNews", ""},
	{"fogvm/guest", "readListeners", "FuzzListeners", ""},
	{"fogvm/guest", "decodeSize", "FuzzPreamble", ""},
	{"fogvm/guest", "readPreamble", "FuzzPreamble", ""},
	{"fogvm/guest", "parseSocketAddress", "FuzzListeners", ""},
	{"fogvm/guest", "parseHosts", "FuzzAddedHosts", ""},
	{"fogvm/guest", "readGateRequest", "FuzzGateRequest", ""},
	{"fogvm/guest", "readSecretFile", "", "opens a file, and interprets nothing"},
	{"fogvm/guest", "parseHostKey", "", "behind the SSH library's parser"},
	{"fogvm/guest", "parseDeviceNodes", "", "a file of the guest's own kernel"},
	{"fogvm/guest", "readToolConfig", "", "the guest's own configuration files"},
	{"fogvm/reconcile", "readLeaseFrame", "FuzzLeaseFrame", ""},
	{"fogvm/reconcile", "readMessage", "FuzzSecretQuestion", ""},
	{"fogvm/reconcile", "readRun", "", "a file that formd wrote"},
	{"wg/carrier", "parseGreeting", "FuzzGreeting", ""},
	{"wg/carrier", "readFrame", "FuzzFrame", ""},
	{"wg/carrier", "readAddr", "FuzzGreeting", ""},
	{"wg/carrier", "parseEndpoint", "", "the operator's own, behind netip's parser"},
	{"wg/embedded", "parseSegment", "FuzzAnswers", ""},
	{"wg/embedded", "decodePeers", "", "output of the device in this process"},
	{"wg/embedded", "decodeField", "", "as decodePeers"},
	{"cmd/internal/agent", "ReadLaunch", "", "bounded JSON from the parent process"},
	{"cmd/internal/agent", "readLine", "", "a user's own programs, over a socket of the user's; bounded"},
	{"crdt/seal", "Open", "FuzzOpen", ""},
	{"crdt/seal", "Check", "", "compares a hash; the value follows the salt unencoded"},
	{"fogvm", "parseOffer", "FuzzOffer", ""},
	{"fogvm", "qmpClient.run", "FuzzQMP", ""},
	{"fogvm/internal/guestnet", "frameAllowed", "FuzzFrameAllowed", ""},
	{"fogvm/internal/guestnet", "meshDatagram", "FuzzMeshDatagram", ""},
	{"fogvm/internal/guestnet", "readMeshFrame", "FuzzMeshFrame", ""},
	{"fogvm", "lineConn.readLine", "", "bounds a line between formd and a shim for encoding/json"},
	{"fogvm/internal/limits", "Sharer.readReports", "FuzzReports", ""},
	{"internal/attest", "ParseFirmware", "FuzzFirmware", ""},
	{"internal/attest", "parseSections", "FuzzFirmware", ""},
	{"internal/attest", "parseReport", "FuzzEvidence", ""},
	{"internal/attest", "parseWholeReport", "FuzzEvidence", ""},
	{"internal/attest", "parseCertificate", "FuzzEvidence", ""},
	{"internal/attest/tdx", "parseQuote", "FuzzQuote", ""},
	{"internal/ovmf", "readVolume", "FuzzFirmwareVolumes", ""},
	{"internal/flowlog", "parseRecord", "FuzzRecord", ""},
	{"cmd/internal/nodebuild", "readFrame", "FuzzReplies", ""},
	{"cmd/internal/nodebuild", "readReply", "FuzzReplies", ""},
	{"cmd/internal/download", "parseSums", "FuzzSums", ""},
	{"cmd/internal/abuse", "ParseAddress", "FuzzParse", ""},
	{"cmd/internal/abuse", "ParseTime", "FuzzParse", ""},
	{"fogvm/internal/durable", "ReadJSON", "", "files that formd and the shim wrote; a VM is validated when it starts"},
	{"fogvm/internal/disks", "readVolumesNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readCheckpointNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readRestoreNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readUploadNote", "", "a file that formd wrote, read by durable.ReadJSON"},
	{"fogvm/internal/disks", "readPart", "", "measures files that formd wrote"},
	{"fogvm/internal/disks", "mirrorConn.Receive", "FuzzMirror", ""},
	{"fogvm/internal/durable", "ReadDirIfExists", "", "lists a folder"},
	{"fogvm/build", "parseIgnore", "FuzzIgnore", ""},
	{"fogvm/build", "parseDockerIgnore", "FuzzIgnore", ""},
	{"fogvm/build", "readAccounts", "FuzzAccounts", ""},
	{"fogvm/build", "readLower", "", "opens a file of a layer, and interprets nothing"},
	{"fogvm/build", "readLowers", "", "as readLower"},
	{"fogvm/build", "readRegularFile", "", "opens a file of the image, and interprets nothing"},
	{"fogvm/internal/disks", "decodeLabel", "", "behind encoding/json, and bounded by disklog"},
	{"fogvm/internal/logged", "readMessage", "", "bounds a message between formd and its shim for encoding/json"},
	{"fogvm/internal/nbd", "parseContextQueries", "FuzzServe", ""},
	{"fogvm/build", "readXattrs", "", "asks the kernel"},
	{"fogvm/build", "readCapabilities", "", "asks the kernel"},
	{"fogvm/build", "readStep", "", "the cache that this builder wrote"},
	{"fogvm/build", "readArchive", "", "hands a file to the decompressors of libraries, in the sandbox"},
	{"fogvm/build", "readImageFile", "", "bounds a file, and interprets nothing"},
	{"fogvm/build", "readAccountFiles", "", "as readImageFile"},
	{"fogvm/build", "readHead", "", "bounds a file, and interprets nothing"},
	{"fogvm/build", "readDirNoFollow", "", "lists a folder"},
	{"fogvm/build", "parseDownloads", "FuzzDownloads", ""},
	{"fogvm/build", "extractKept", "FuzzKept", ""},
	{"internal/lockfile", "Parse", "FuzzParse", ""},
	{"internal/squashfs", "Walk", "FuzzWalk", ""},
	{"cmd/internal/sbom", "parseDpkgStatus", "FuzzDatabases", ""},
	{"cmd/internal/sbom", "parseApkDatabase", "FuzzDatabases", ""},
	{"cmd/internal/sbom", "parseOSRelease", "FuzzDatabases", ""},
	{"cmd/internal/sbom", "readLayer", "", "behind squashfs.Walk"},
	{"store/formfile", "Parse", "FuzzParse", ""},
	{"store/formfile", "ParseOn", "FuzzParse", ""},
	{"store/formfile", "parseDuration", "FuzzParse", ""},
	{"store/formfile", "parseBool", "FuzzParse", ""},
	{"cmd/internal/verify/chain", "Decode", "FuzzCheck", ""},
	{"cmd/internal/config", "Parse", "FuzzParse", ""},
	{"cmd/internal/config", "ParseShare", "FuzzParseShare", ""},
	{"cmd/internal/config", "ParseSize", "FuzzParse", ""},
	{"cmd/internal/config", "ParseDuration", "FuzzParse", ""},
	{"cmd/internal/config", "ParseAccept", "", "the operator's own settings"},
	{"cmd/internal/config", "ParseBackupNetworks", "", "as ParseAccept"},
	{"cmd/internal/config", "ParseLabels", "", "as ParseAccept"},
	{"cmd/internal/config", "ParseProxies", "", "as ParseAccept"},
	{"cmd/internal/config", "ParsePorts", "", "as ParseAccept"},
	{"internal/sitelink", "ReadMessage", "FuzzMessage", ""},
	{"cmd/internal/verify/recorded", "splitCertificates", "FuzzCertificates", ""},
	{"wg/ingress", "peekHello", "", "behind the standard library's TLS server"},
	{"wg/ingress", "parseHop", "FuzzForwardedFor", ""},
	{"wg/ingress", "ReadDatagram", "FuzzDatagrams", ""},
	{"wg/ingress", "parseAuthority", "", "files that this machine wrote, behind the standard library's parsers"},
	{"cmd/internal/routes", "ParseReplicaID", "", "output of ReplicaID in the same process"},
	{"cmd/internal/routes", "parsePort", "", "behind strconv's parser"},
	{"internal/backups/series", "decodeIndex", "FuzzIndex", ""},
	{"internal/backups/series", "decodePage", "FuzzPage", ""},
	{"internal/backups/series", "ParseKeep", "FuzzKeep", ""},
	{"cmd/internal/backup", "ParseSchedule", "FuzzSchedule", ""},
	{"cmd/internal/backup", "DecodeManifest", "", "behind the standard library's JSON parser"},
	{"cmd/internal/usage/receipt", "Decode", "FuzzDecode", ""},
	{"cmd/internal/usage/report", "Recheck", "FuzzRecheck", ""},
	{"cmd/internal/usage/report", "ParseBound", "", "the user's own flag, behind the standard library's parsers"},
	{"cmd/internal/gateway", "parseURL", "FuzzParseURL", ""},
	{"cmd/internal/rootshell", "ParseTarget", "FuzzParseTarget", ""},
	{"cmd/internal/servers", "parseFacts", "FuzzFacts", ""},
	{"cmd/internal/servers", "describeNode", "FuzzFacts", ""},
	{"cmd/internal/keystore", "decodeKey", "FuzzDecode", ""},
	{"cmd/form/internal/kit", "Parse", "FuzzParse", ""},
	{"cmd/form/internal/kit", "ParseAuthorizedKey", "", "the user's own key files, behind the SSH library's parser"},
	{"cmd/internal/api", "decodeBody", "FuzzBody", ""},
	{"cmd/internal/api", "ReadHeader", "FuzzReadHeader", ""},
	{"cmd/internal/api", "readEvents", "FuzzReadEvents", ""},
	{"cmd/internal/settings", "Decode", "FuzzDecode", ""},
	{"cmd/internal/settings", "parseBool", "FuzzDecode", ""},
	{"internal/disklog", "readFrame", "FuzzFollow", ""},
	{"internal/disklog", "sender.receive", "FuzzFeed", ""},
	{"internal/disklog", "ReadFile", "", "opens a file, and interprets nothing"},
	{"internal/disklog", "peekMeta", "", "repeats loadMeta, and interprets nothing"},
	{"internal/textfile", "Read", "FuzzRead", ""},
	{"internal/textfile", "Decode", "FuzzRead", ""},
	{"internal/tmpfiles", "Parse", "FuzzParse", ""},
	{"internal/tmpfiles", "parseLine", "FuzzParse", ""},
	{"internal/tmpfiles", "parseMode", "FuzzParse", ""},
	{"internal/tmpfiles", "readFile", "", "opens a file, and interprets nothing"},
	{"internal/tmpfiles", "parseService", "FuzzParseService", ""},
	{"internal/tmpfiles", "parseOwner", "FuzzParse", ""},
	{"sim/record", "Read", "FuzzRead", ""},
	{"sim/record", "decodeStrictly", "FuzzRead", ""},
}

// decoding matches the names of functions that parse bytes.
var decoding = regexp.MustCompile(`^([Dd]ecode|[Pp]arse|[Rr]ead|[Pp]eek)([A-Z]|$)`)

// takesInput reports whether a function receives bytes: a slice, a string, a reader or a statement.
func takesInput(f *ast.FuncDecl) bool {
	for _, p := range f.Type.Params.List {
		switch t := p.Type.(type) {
		case *ast.ArrayType:
			if id, ok := t.Elt.(*ast.Ident); ok && id.Name == "byte" {
				return true
			}
		case *ast.Ident:
			if t.Name == "string" {
				return true
			}
		case *ast.SelectorExpr:
			if strings.HasSuffix(t.Sel.Name, "Reader") || t.Sel.Name == "Conn" {
				return true
			}
		case *ast.StarExpr:
			if s, ok := t.X.(*ast.SelectorExpr); ok && (strings.HasSuffix(s.Sel.Name, "Reader") || s.Sel.Name == "Statement") {
				return true
			}
		}
	}
	return false
}

func TestDecodersAreFuzzed(t *testing.T) {
	dirs := map[string]bool{}
	for _, d := range decoders {
		dirs[d.dir] = true
		if (d.fuzz == "") == (d.reason == "") {
			t.Errorf("%s.%s: give either a fuzz target or a reason", d.dir, d.fn)
		}
	}
	for dir := range dirs {
		funcs, all, targets := functions(t, filepath.Join("../..", dir))
		for fn := range funcs {
			if !slices.ContainsFunc(decoders, func(d struct{ dir, fn, fuzz, reason string }) bool { return d.dir == dir && d.fn == fn }) {
				t.Errorf("%s.%s parses input and is not in the table: add it, with a fuzz target or a reason", dir, fn)
			}
		}
		for _, d := range decoders {
			if d.dir != dir {
				continue
			}
			if !all[d.fn] {
				t.Errorf("%s.%s is in the table, but does not exist", dir, d.fn)
			}
			if d.fuzz != "" && !targets[d.fuzz] {
				t.Errorf("%s.%s: the fuzz target %s does not exist", dir, d.fn, d.fuzz)
			}
		}
	}
}

func TestFuzzTargetsHaveCorpora(t *testing.T) {
	seen := map[string]bool{}
	for _, d := range decoders {
		dir := filepath.Join("../..", d.dir, "testdata/fuzz", d.fuzz)
		if d.fuzz == "" || seen[dir] {
			continue
		}
		seen[dir] = true
		if corpus, err := filepath.Glob(filepath.Join(dir, "*")); err != nil || len(corpus) == 0 {
			t.Errorf("%s: %s has no corpus: run scripts/fuzz.sh, and keep its findings in testdata/fuzz", d.dir, d.fuzz)
		}
	}
}

// functions returns the decoders, all functions and methods, and the fuzz targets in a folder.
func functions(t *testing.T, dir string) (decoders, all, targets map[string]bool) {
	t.Helper()
	decoders, all, targets = map[string]bool{}, map[string]bool{}, map[string]bool{}
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil || len(files) == 0 {
		t.Fatal(dir, err, fs.ErrNotExist)
	}
	for _, file := range files {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range f.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			switch {
			case strings.HasSuffix(file, "_test.go"):
				if strings.HasPrefix(fn.Name.Name, "Fuzz") {
					targets[fn.Name.Name] = true
				}
				continue
			case fn.Recv != nil:
				all[receiver(fn)+"."+fn.Name.Name] = true
				continue
			}
			all[fn.Name.Name] = true
			switch {
			case decoding.MatchString(fn.Name.Name) && takesInput(fn):
				decoders[fn.Name.Name] = true
			}
		}
	}
	return decoders, all, targets
}

// receiver returns the name of a method's type.
func receiver(fn *ast.FuncDecl) string {
	t := fn.Recv.List[0].Type
	if p, ok := t.(*ast.StarExpr); ok {
		t = p.X
	}
	if id, ok := t.(*ast.Ident); ok {
		return id.Name
	}
	return ""
}
