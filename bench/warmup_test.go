//go:build linux

package main

import "testing"

func TestWarmUpOutlastsPlateaus(t *testing.T) {
	costs := []float64{12, 12.5, 9.3, 5.7, 5.9, 5.8, 3.2, 3.3, 3.2, 2.1, 2, 2.1, 2, 2, 2.1, 2, 2, 2, 2, 2}
	rounds := 0
	err := new(bench).warmUp("kafka", 0, func(int) (map[string]float64, error) {
		rounds++
		return map[string]float64{"cpu": costs[rounds-1]}, nil
	})
	if err != nil || rounds < 15 {
		t.Errorf("warm after %d rounds, error %v; the cost is only level from round 10 on", rounds, err)
	}
}
