package guard

import "math"

// falseAlarmChance bounds the probability that one guard fails although the true rate is unchanged. A run has about 150
// guards, and must pass at the first attempt.
const falseAlarmChance = 1e-4

// Rate says that something has happened in Seeds of the Of measured seeds in which it could happen.
type Rate struct{ Seeds, Of int }

// Ceiling returns in how many of n seeds the event may happen before chance is no explanation. A result of n means that
// n seeds are too few to show that the event has become more common.
func (r Rate) Ceiling(n int) int {
	tail := 0.0
	for count := n; count > 0; count-- {
		tail += r.probability(count, n)
		if tail > falseAlarmChance {
			return count
		}
	}
	return 0
}

// Floor returns in how many of n seeds the event must happen. A result of 0 means that n seeds are too few to show that
// the event has become rarer.
func (r Rate) Floor(n int) int {
	opposite := Rate{Seeds: r.Of - r.Seeds, Of: r.Of}
	return n - opposite.Ceiling(n)
}

// probability returns how likely the event happens in exactly count of n further seeds. It uses the beta-binomial
// distribution with Jeffreys' prior, which allows for the error of the measurement: 0 of 100 does not mean never.
func (r Rate) probability(count, n int) float64 {
	with, without := float64(r.Seeds)+0.5, float64(r.Of-r.Seeds)+0.5
	k, rest := float64(count), float64(n-count)
	logChoices := -math.Log(float64(n+1)) - logBeta(k+1, rest+1)
	return math.Exp(logChoices + logBeta(k+with, rest+without) - logBeta(with, without))
}

func logBeta(a, b float64) float64 {
	logGamma := func(x float64) float64 {
		value, _ := math.Lgamma(x) // the sign is positive, because x is
		return value
	}
	return logGamma(a) + logGamma(b) - logGamma(a+b)
}
