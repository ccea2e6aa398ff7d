package main

import (
	"bytes"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"strings"
)

// chartFile is the chart that README.md and docs/concepts/comparison.md show.
var chartFile = filepath.Join("..", "docs", "internals", "benchmarks.svg")

// chartRows are the rows that compare a rate with that of another program or of a floor, and their labels.
var chartRows = [][2]string{
	{"move/replace/rate", "Handoff to a new member, on disk"},
	{"durable/1", "Writes of hot keys, 1 in flight"},
	{"durable/256", "Writes of hot keys, 256 in flight"},
	{"million/new", "Writes of new keys, 1 in flight"},
	{"million/write", "Writes of cold keys, 256 in flight"},
	{"million/read", "Reads of cold keys, 256 in flight"},
	{"write/256", "Writes in memory, 256 in flight"},
	{"messages/send", "Durable messages, 64 in flight"},
	{"log/nats/many", "Appends to 1,000 logs"},
	{"log/nats/one", "Appends to one log"},
	{"workflow/1", "Workflows, 1 in flight"},
	{"workflow/1/dbos", "Workflows, 1 in flight"},
	{"workflow/256", "Workflows, 256 in flight"},
	{"workflow/256/dbos", "Workflows, 256 in flight"},
}

// The layout of the chart, in pixels. Bars start at the axis, where both programs are equally fast.
const (
	chartWidth    = 860
	chartTop      = 64
	lineHeight    = 26
	peerX         = 245
	axisX         = 560
	doublingWidth = 60 // the scale is logarithmic, so twice as fast and half as fast look alike
)

// drawChart returns an SVG image with a bar for each of chartRows that the page has measurements of.
func drawChart(page string) []byte {
	var bars bytes.Buffer
	y := chartTop
	text := func(x int, attributes, s string) {
		fmt.Fprintf(&bars, `<text x="%d" y="%d"%s>%s</text>`+"\n", x, y+14, attributes, s)
	}
	for _, r := range chartRows {
		_, line, ok := strings.Cut(page, "\n| `"+r[0]+"` | ")
		if !ok {
			continue
		}
		cells := strings.SplitN(line, " | ", 5) // what, ours, beside, ratio
		ratio, _ := strconv.ParseFloat(cells[3], 64)
		width, color := int(math.Log2(ratio)*doublingWidth), "#1a7f64"
		if ratio < 1 {
			color = "#c4552d"
		}
		text(16, "", r[1])
		text(peerX, ` fill="#59636e"`, cells[2][:strings.LastIndex(cells[2], ":")])
		fmt.Fprintf(&bars, `<rect x="%d" y="%d" width="%d" height="18" fill="%s"/>`+"\n", axisX+min(width, 0), y, max(width, -width), color)
		text(axisX+max(width, 0)+6, "", fmt.Sprintf("%#.2g× (%s)", ratio, cells[1]))
		y += lineHeight
	}
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="13">
<rect width="100%%" height="100%%" rx="6" fill="#fff"/>
<text x="16" y="26" font-size="15" font-weight="bold">Throughput of three members on 2 cores, relative to another system in the same run</text>
<text x="%d" y="52" fill="#59636e">compared with</text>
<text x="%d" y="52" fill="#c4552d" text-anchor="end">← slower</text>
<text x="%d" y="52" fill="#1a7f64">faster →</text>
%s<path d="M%d 40V%d" stroke="#59636e"/>
</svg>
`, chartWidth, y+8, peerX, axisX-6, axisX+6, &bars, axisX, y)
}
