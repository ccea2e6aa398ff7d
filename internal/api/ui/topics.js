// The pages about topics: their list, and one topic.

import { encodeKey, get, getEvents, showKey, useLoad } from "./api.js";
import { html, KeyLink, Loaded, pageURL, Reload, Section, Table, Time, Title, Value } from "./components.js";
import { bytes, count, sum } from "./format.js";

const refreshMs = 3000;
const shownEvents = 20;

// subscribersOf merges the progress of each subscriber in all partitions.
function subscribersOf(topic) {
  const groups = Map.groupBy(topic.partitions.flatMap(p => p.subscribers ?? []), s => `${s.type}/${s.key}`);
  return Array.from(groups.values(), parts => ({ ...parts[0], lag: sum(parts, s => s.lag), error: parts.find(s => s.error)?.error }));
}

// retainedIn counts the events of a partition. The last gap may be open, and then lies beyond its end.
const retainedIn = p => p.next - p.first - sum(p.gaps ?? [], gap => Math.min(gap.to, p.next) - gap.from);

export function TopicsPage() {
  const topics = useLoad(get, "topics", () => refreshMs);
  const row = topic => {
    const subscribers = subscribersOf(topic);
    return [
      html`<a href=${pageURL("topics", topic.name)}>${topic.name}</a>${topic.feed_of && html`<small>changes of ${topic.feed_of}</small>`}`,
      count(sum(topic.partitions, retainedIn), "event", "events"),
      bytes(sum(topic.partitions, p => p.bytes)),
      subscribers.length,
      html`${Math.max(0, ...subscribers.map(s => s.lag))}
        <small class="wrong">${topic.error ?? subscribers.find(s => s.error)?.error}</small>`,
    ];
  };
  return html`
    <${Title} text="Topics" />
    <section id="topics"><${Loaded} of=${topics}>${all => html`
      <${Table} columns=${["Topic", "Retained", "Size", "Subscribers", "Largest lag"]} rows=${all.map(row)}
        empty="The program has no topic." />`}
    <//></section>`;
}

export function TopicPage({ overview, type }) {
  const path = "topics/" + encodeURIComponent(type);
  const info = useLoad(get, path + "/describe", () => refreshMs);
  const events = useLoad(stream => getEvents(stream, shownEvents), path + "/read?backward=true");
  const subscriberRow = s => [
    html`<${KeyLink} overview=${overview} of=${s} />`, s.lag, s.error && html`<span class="wrong">${s.error}</span>`,
  ];
  const eventRow = e => [
    html`<${Time} at=${e.time} />`, `${e.partition}:${e.offset}`, showKey(encodeKey(e)),
    html`<${Value} value=${e.value} error=${e.error} />`,
  ];
  return html`
    <${Title} text=${type} parents=${[["Topics", "#/topics"]]} />
    <${Loaded} of=${info}>${topic => html`<div class="columns">
      <${Section} id="subscribers" title="Subscribers">
        <${Table} columns=${["Actor", "Lag", "Error"]} rows=${subscribersOf(topic).map(subscriberRow)} empty="There are none." />
      <//>
      <${Section} id="partitions" title="Partitions">
        <${Table} columns=${["Number", "First offset", "Next offset", "Size"]}
          rows=${topic.partitions.map((p, i) => [i, p.first, p.next, bytes(p.bytes)])} />
      <//>
    </div>`}<//>
    <section id="events">
      <div class="title"><h2>Latest events</h2><${Reload} /></div>
      <${Loaded} of=${events}>${all => html`
        <${Table} columns=${["Time", "Offset", "Key", "Value"]} rows=${all.map(eventRow)} empty="There are none." />`}
      <//>
    </section>`;
}
