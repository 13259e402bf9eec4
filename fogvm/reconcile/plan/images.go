package plan

// ImagesLabel is the label of nodes that run packs of container images; its value is
// ImagesRun. Such an instance requires it, so no older node claims a pack that it cannot read.
const (
	ImagesLabel = "formd.images"
	ImagesRun   = "run"
)
