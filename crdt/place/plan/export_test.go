package plan

// The tests that use package plantest cannot be inside this package, because plantest imports it.

const (
	ScaledAwayRetention = scaledAwayRetention
	HandoverPause       = handoverPause
	PrepareLimit        = prepareLimit
	CheckpointsLimit    = checkpointsLimit
	HandoverLimit       = handoverLimit
	ReportEvery         = reportEvery
	LiveRetry           = liveRetry
	LiveLimit           = liveLimit
	SwitchLimit         = switchLimit
	NewsTime            = newsTime
	StrayTime           = strayTime
	FetchAttempts       = fetchAttempts
	CrashLoopRestarts   = crashLoopRestarts
	SettleTime          = settleTime
	GuessedPackBytes    = guessedPackBytes
	MaxGuesses          = maxGuesses
	GuessWindow         = guessWindow
	ReasonDrainingData  = reasonDrainingData
)

var IsRolloutTurn = isRolloutTurn
