//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

// sample is one round: figures by server and name.
type sample map[string]map[string]float64

// figure is one metric of both servers, by round.
type figure struct {
	Name  string    `json:"name"`
	Unit  string    `json:"unit"`
	Stele []float64 `json:"stele"`
	Kafka []float64 `json:"kafka,omitempty"`
	// Ratio, Low and High are the median, minimum and maximum of the per-round Stele/Kafka ratios.
	Ratio float64 `json:"ratio,omitempty"`
	Low   float64 `json:"low,omitempty"`
	High  float64 `json:"high,omitempty"`
	Reach string  `json:"reach,omitempty"`
	Met   *bool   `json:"met,omitempty"`
}

func makeFigure(name, unit string, samples []sample) figure {
	f := figure{Name: name, Unit: unit}
	var ratios []float64
	for _, s := range samples {
		f.Stele = append(f.Stele, s["stele"][name])
		if k, ok := s["kafka"][name]; ok {
			f.Kafka = append(f.Kafka, k)
			if k > 0 {
				ratios = append(ratios, s["stele"][name]/k)
			}
		}
	}
	if len(ratios) > 0 {
		f.Ratio, f.Low, f.High = median(ratios), slices.Min(ratios), slices.Max(ratios)
	}
	return f
}

func median(v []float64) float64 {
	v = slices.Sorted(slices.Values(v))
	if len(v) == 0 {
		return 0
	}
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

func (f figure) want(text string, met bool) figure {
	f.Reach, f.Met = text, &met
	return f
}

// atMost and atLeast set the target ratio. 0 means no target.
func (f figure) atMost(ratio float64) figure {
	if ratio == 0 || f.Ratio == 0 {
		return f
	}
	return f.want(fmt.Sprintf("ratio <= %.3g", ratio), f.Ratio <= ratio)
}

func (f figure) atLeast(ratio float64) figure {
	if ratio == 0 || f.Ratio == 0 {
		return f
	}
	return f.want(fmt.Sprintf("ratio >= %.3g", ratio), f.Ratio >= ratio)
}

// plain omits the ratio.
func (f figure) plain() figure {
	f.Ratio, f.Low, f.High = 0, 0, 0
	return f
}

// steleAtLeast and steleAtMost set a target for Stele's absolute value.
func (f figure) steleAtLeast(v float64) figure {
	return f.want(fmt.Sprintf(">= %.3g", v), median(f.Stele) >= v)
}

func (f figure) steleAtMost(v float64) figure {
	return f.want(fmt.Sprintf("<= %.4g", v), median(f.Stele) <= v)
}

type rowReport struct {
	Section string    `json:"section"`
	Name    string    `json:"name"`
	Stele   string    `json:"stele"`             // the commit
	WarmUp  []float64 `json:"warm_up,omitempty"` // Kafka's cost in each round of its warm-up
	Figures []figure  `json:"figures"`
}

type report struct {
	Machine machine     `json:"machine"`
	Rows    []rowReport `json:"rows"`
}

func loadReport(file string) (*report, error) {
	r := &report{}
	if file == "" {
		return r, nil
	}
	text, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return r, nil
	}
	if err != nil {
		return nil, err
	}
	return r, json.Unmarshal(text, r)
}

func (r *report) save(file string) error {
	if file == "" {
		return nil
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return os.WriteFile(file, append(text, '\n'), 0o644)
}

// add adds a row, replacing any with the same name.
func (r *report) add(of row, figures []figure, warmUp []float64) {
	next := rowReport{Section: of.section, Name: of.name, Stele: r.Machine.Stele, WarmUp: warmUp, Figures: figures}
	for i := range r.Rows {
		if r.Rows[i].Name == of.name {
			r.Rows[i] = next
			return
		}
	}
	r.Rows = append(r.Rows, next)
}

// markdown writes one table per section. Figures that miss their target are bold.
func (r *report) markdown(w io.Writer) {
	fmt.Fprintf(w, "%s\n", r.Machine)
	var sections []string
	bySection := map[string][]rowReport{}
	met, missed := 0, 0
	for _, row := range r.Rows {
		if bySection[row.Section] == nil {
			sections = append(sections, row.Section)
		}
		bySection[row.Section] = append(bySection[row.Section], row)
		for _, f := range row.Figures {
			if f.missed() {
				missed++
			} else if f.Met != nil {
				met++
			}
		}
	}
	for _, section := range sections {
		fmt.Fprintf(w, "\n### %s\n\n", section)
		table(w, bySection[section])
	}
	fmt.Fprintf(w, "\n%d targets met, %d missed (in bold).\n", met, missed)
}

// table has a column for each unit, and one more for its ratio if any row has that.
func table(w io.Writer, rows []rowReport) {
	var units []string
	hasKafka, hasRatio := map[string]bool{}, map[string]bool{}
	for _, row := range rows {
		for _, f := range row.Figures {
			if !slices.Contains(units, f.Unit) {
				units = append(units, f.Unit)
			}
			hasKafka[f.Unit], hasRatio[f.Unit] = hasKafka[f.Unit] || len(f.Kafka) > 0, hasRatio[f.Unit] || f.Ratio != 0
		}
	}
	line := func(first string, cells func(unit string) (values, ratio string)) {
		fmt.Fprintf(w, "| %s |", first)
		for _, unit := range units {
			values, ratio := cells(unit)
			if fmt.Fprintf(w, " %s |", values); hasRatio[unit] {
				fmt.Fprintf(w, " %s |", ratio)
			}
		}
		fmt.Fprintln(w)
	}
	line("", func(unit string) (string, string) {
		if hasKafka[unit] {
			unit += ": Stele, Kafka"
		}
		return unit, "ratio"
	})
	line("---", func(string) (string, string) { return "---", "---" })
	for _, row := range rows {
		line(row.Name, func(unit string) (string, string) {
			i := slices.IndexFunc(row.Figures, func(f figure) bool { return f.Unit == unit })
			if i < 0 {
				return "", ""
			}
			return row.Figures[i].values(), row.Figures[i].ratio()
		})
	}
}

// values returns the medians or, for Stele alone, its median and range.
func (f figure) values() string {
	own := format(median(f.Stele))
	if f.Ratio == 0 || !strings.HasPrefix(f.Reach, "ratio") { // the target is for Stele's own value
		own = f.mark(own)
	}
	if len(f.Kafka) > 0 {
		return own + ", " + format(median(f.Kafka))
	}
	return own + spread(format(slices.Min(f.Stele)), format(slices.Max(f.Stele)))
}

// ratio returns the median ratio and its range, or "".
func (f figure) ratio() string {
	if f.Ratio == 0 {
		return ""
	}
	ratio := formatRatio(f.Ratio)
	if strings.HasPrefix(f.Reach, "ratio") {
		ratio = f.mark(ratio)
	}
	return ratio + spread(formatRatio(f.Low), formatRatio(f.High))
}

func spread(low, high string) string {
	if low == high {
		return ""
	}
	return " (" + low + " to " + high + ")"
}

func (f figure) missed() bool { return f.Met != nil && !*f.Met }

// advantage converts a Stele/Kafka ratio to the factor by which Stele is better. Higher is better only for rates.
func (f figure) advantage(ratio float64) float64 {
	if strings.HasSuffix(f.Unit, "/s") || strings.HasPrefix(f.Unit, "fraction of") {
		return ratio
	}
	return 1 / ratio
}

// lost reports whether Kafka is better, by enough to show in a ratio.
func (f figure) lost() bool { return f.Ratio != 0 && f.advantage(f.Ratio) < 0.995 }

// mark makes text bold if the figure misses its target.
func (f figure) mark(text string) string {
	if f.missed() {
		return "**" + text + "**"
	}
	return text
}

func formatRatio(v float64) string {
	if v < 0.1 {
		return fmt.Sprintf("%.3f", v)
	}
	return format(v)
}

func format(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}
