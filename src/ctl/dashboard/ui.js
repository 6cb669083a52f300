// The script of the page of `quorumctl ui`. `ui.rs` puts it into `ui.html`.

// Without an overview for this long, the page no longer claims to be live.
const LATE_AFTER_MS = 5000;
// A stream or a request that is silent for this long counts as broken.
const BROKEN_AFTER_MS = 15000;
// The pause before a request for keys is repeated after an error.
const RETRY_AFTER_MS = 3000;
// The bounds of the pause between two requests for the details of members.
const DETAILS_PAUSE_MIN_MS = 1000;
const DETAILS_PAUSE_MAX_MS = 10000;
// The banner counts the troubled services if there are more than this, and else names them.
const NAMED_MAX = 3;

const at = id => document.getElementById(id);

// Makes the children of an element equal to `nodes`. A node is [tag, class, content, options], and
// its content is a text or a list of nodes. No text is ever parsed as HTML.
//
// Only what differs is changed, so that selected text stays selected. A node with an `id` keeps its
// element, and so the focus, wherever it moves.
function show(parent, nodes) {
  if (!parent.children.length) parent.textContent = '';
  const focused = document.activeElement;
  const ids = new Set(nodes.map(([, , , options]) => options?.id));
  const kept = new Map();
  for (const child of parent.querySelectorAll(':scope > [data-id]')) {
    if (ids.has(child.dataset.id)) kept.set(child.dataset.id, child);
    else child.remove();
  }

  let next = parent.firstElementChild;
  for (const [tag, name, content, {id, columns} = {}] of nodes) {
    let element = next;
    if (element?.localName === tag && element.dataset.id === id) {
      next = element.nextElementSibling;
    } else {
      element = parent.insertBefore(kept.get(id) ?? document.createElement(tag), next);
      if (id !== undefined) element.dataset.id = id;
      if (columns) element.colSpan = columns;
    }
    kept.delete(id);

    if (element.className !== name) element.className = name;
    if (Array.isArray(content)) show(element, content);
    else if (element.children.length || element.textContent !== String(content)) {
      element.textContent = content;
    }
  }
  while (parent.children.length > nodes.length) parent.lastElementChild.remove();
  if (focused !== document.activeElement) focused?.focus({preventScroll: true});
}

const row = (name, ...cells) => ['tr', name, cells.map(cell => ['td', ...cell])];
const withId = (id, node) => [...node, {id}];
const rowsOr = (rows, text) => (rows.length ? rows : [row('', ['empty', text])]);
const lines = texts => texts.filter(Boolean).map(text => ['div', '', text]);
const isNew = age => (/^[0-2]s$/.test(age) ? 'new' : '');
const counted = (count, noun) => `${count.toLocaleString('en')} ${noun}${count === 1 ? '' : 's'}`;

// The last overview, and when the daemon last responded.
const last = {view: null, at: null};

// What the members say about themselves.
const details = {
  members: [],
  // Who leads and who is connected, and since when the page has known that.
  situation: '',
  changedAt: 0,
  // The situation in which `members` was requested. Their problems hold only in that one.
  readIn: null,
  // When the next request is due. Infinite while one is under way.
  dueAt: 0,
};

// The response for the filter of locks and elections. Null without a filter.
let found = null;
// Cancels the request for `found` that is under way. Null if there is none.
let finding = null;

// The page may be on a shared screen, so every reload hides the values again.
let showsValues = false;

// False while the daemon, or `quorumctl ui`, does not respond.
let isConnected = false;

// False if the lists may name hosts that have had to stop.
const isCurrent = () => isConnected && !last.view.outdated;

function timeLeft(ms) {
  const units = {days: 86400e3, hours: 3600e3, minutes: 60e3, seconds: 1e3};
  const [unit, length] = Object.entries(units).find(([, length]) => ms >= 2 * length) ?? [];
  return unit ? `${Math.floor(ms / length)} ${unit} left` : 'expired';
}

function memberState(member) {
  if (!isConnected) return 'state unknown';
  if (member.connected === false) return member.hangs ? 'does not respond' : 'connection lost';

  const isSelf = member.name === last.view.node;
  // A member that hangs is noticed only some seconds after the leader is lost.
  const isConfirmed = member.connected && (isCurrent() || last.view.no_majority);
  if (!isSelf && !isConfirmed) return 'state unknown';

  const lag = member.lag ? `lag ${member.lag}` : member.lag === 0 && isCurrent() && 'up to date';
  return [isSelf && 'this node', lag].filter(Boolean).join(', ') || 'connected';
}

function memberCard(member) {
  const isLost = isConnected && member.connected === false;
  const dot = isLost ? 'lost' : member.connected && isCurrent() ? '' : 'unknown';
  const look = isLost ? 'gone' : member.role === 'leader' ? 'leads' : '';
  const own = isLost ? null : details.members.find(each => each.name === member.name);
  const problems = own && isConnected && details.readIn === details.situation ? own.problems : [];
  const facts = own && {
    Version: own.version,
    'Free disk': own.free_disk,
    Certificate: own.certificate_ms === null ? '?' : timeLeft(own.certificate_ms),
  };
  const terms = Object.entries(facts ?? {}).flatMap(([name, value]) => [
    ['dt', '', name],
    ['dd', '', value],
  ]);
  const parts = [
    ['i', '', member.role],
    ['span', `dot ${dot}`, ''],
    ['b', '', member.name],
    ['small', '', memberState(member)],
    ['small', '', member.address],
    ['dl', '', terms],
    ['small', 'bad', problems.join(', ').replaceAll('_', ' ')],
  ];
  return ['div', `member ${look}`, parts];
}

function entryCells(entry, label, time) {
  const user = entry.user ? `, user ${entry.user}` : '';
  const caller = [
    ['span', '', label + entry.owner],
    ['span', 'soft', `${user}, lease ${entry.lease}`],
    ['small', 'warning', entry.warning ?? ''],
    ['small', '', showsValues ? entry.info : entry.info_without_value],
  ];
  return [
    ['', caller],
    ['age', time],
    ['number soft wide', entry.token],
  ];
}

function textCells(text) {
  return [
    ['', text],
    ['age', ''],
    ['number soft wide', ''],
  ];
}

function queueRows(queue) {
  const entries = queue.holders.map(it => [isNew(it.held_for), entryCells(it, '', it.held_for)]);
  if (!entries.length) entries.push(['', textCells('nobody')]);
  for (const waiter of queue.waiters) {
    entries.push(['waiter', entryCells(waiter, 'waiting: ', waiter.waited_for)]);
  }
  const unlisted = queue.waiting - queue.waiters.length;
  if (queue.waiters.length && unlisted) entries.push(['waiter', textCells(`and ${unlisted} more`)]);

  const title = [
    ['span', '', queue.name],
    ['small', '', queue.slots > 1 ? `${queue.kind}, ${queue.slots} slots` : queue.kind],
  ];
  return entries.map(([look, cells], position) =>
    position
      ? row(`${look} further`, ['', ''], ...cells, ['number', ''])
      : row(look, ['', title], ...cells, ['number', queue.waiting]),
  );
}

function eventRow(event) {
  const sentence = [
    ['span', '', event.subject],
    ['span', 'soft', ` ${showsValues ? event.text : event.text_without_value}`],
  ];
  return row(isNew(event.age), ['age', event.age], ['', sentence]);
}

function leaseRow(lease) {
  const caller = [
    ['span', '', lease.owner],
    ['small', '', lease.info],
  ];
  return row('', ['', caller], ['soft', lease.lease], ['number bad', lease.left]);
}

// The services whose failovers are visible. A service with a problem shows its last three anyway.
const opened = new Set();

function failoverRow([time, host, cause]) {
  const blank = ['', ''];
  const times = [
    ['', time],
    ['wide', ''],
  ];
  return row('failover soft', blank, ['', 'stopped on'], ['', host], ...times, ['', cause]);
}

function serviceRows(service) {
  const {name, kind, state, failovers} = service;
  const id = `${kind}/${name}`;
  const isFine = isCurrent() && ['running', 'ok'].includes(state);
  const dot = service.has_problem ? 'lost' : isFine ? '' : 'unknown';
  const shown = opened.has(id) ? failovers : failovers.slice(0, service.has_problem ? 3 : 0);
  const more = failovers.length > shown.length ? `Show failovers (${failovers.length})` : '';

  const title = [
    ['b', '', name],
    ['small', '', kind],
  ];
  const status = [
    ['span', `dot ${dot}`, ''],
    ['span', '', isCurrent() || state === 'unknown' ? state : `was ${state}`],
  ];
  const remark = [
    ['span', '', service.remark],
    ['button', '', opened.has(id) ? 'Hide failovers' : more],
  ];
  const summary = row(
    service.has_problem ? 'problem' : '',
    ['', title],
    ['', status],
    ['', service.hosts],
    ['soft', service.since],
    ['wide', service.standbys],
    ['soft', remark],
  );
  return [withId(id, summary), ...shown.map(failoverRow)];
}

at('services').addEventListener('click', event => {
  if (event.target.localName !== 'button') return;
  const {id} = event.target.closest('tr').dataset;
  if (!opened.delete(id)) opened.add(id);
  showLists();
});

function showQueues() {
  if (!last.view) return;

  // A virtual IP has the name of its service, which is not the name of its election.
  const isAddress = it => it.kind === 'address' && it.name.startsWith(at('queue-prefix').value);
  const queues = found
    ? [...found.queues, ...last.view.queues.filter(isAddress)]
    : last.view.queues;
  show(at('queues-cut'), lines((found ?? last.view).queues_cut));
  show(at('queues'), rowsOr(queues.flatMap(queueRows), 'No locks or elections to show.'));
}

// An overview has only the first locks and elections, so a filter needs requests of its own.
async function findQueues() {
  finding?.abort();
  const loading = new AbortController();
  finding = loading;

  const prefix = typedPrefix('queue-prefix');
  const signal = AbortSignal.any([loading.signal, AbortSignal.timeout(BROKEN_AFTER_MS)]);
  const failure = error => ({queues: [], queues_cut: [`The filter has failed: ${error.message}`]});
  const read = () => request(`/queues?${prefix}`, {signal}).then(response => response.json());
  const result = prefix ? await read().catch(failure) : null;
  if (loading.signal.aborted) return;

  finding = null;
  found = result;
  showQueues();
}

at('queue-prefix').addEventListener('input', findQueues);

// Returns the bytes that the text of a filter stands for, percent-encoded. The text is a name as
// the page shows it: with escapes (`escaped` in `terminal.rs`), and with `…` if it is cut.
function typedPrefix(field) {
  const encoder = new TextEncoder();
  const escapes = {'\\\\': '\\', '\\n': '\n', '\\r': '\r', '\\t': '\t'};
  const parts = /\\x([\da-f]{2})|\\u\{((?:10|[\da-f])?[\da-f]{1,4})\}|\\[\\nrt]|./gsu;
  const text = at(field).value.replace(/(?<=.)…$/, '');
  return text.replace(parts, (part, byte, code) => {
    if (byte) return `%${byte}`;
    const character = code ? String.fromCodePoint(parseInt(code, 16)) : (escapes[part] ?? part);
    const bytes = [...encoder.encode(character)];
    return bytes.map(it => `%${it.toString(16).padStart(2, '0')}`).join('');
  });
}

function showLists() {
  const {view} = last;
  if (!view) return;

  at('cluster').textContent = view.cluster;
  const leader = view.leader ? `led by ${view.leader}` : 'no leader';
  at('leader').textContent = isConnected ? leader : 'leader unknown';
  at('leader').className = isConnected && view.leader ? '' : 'bad';
  at('node').textContent = `seen by ${view.node}`;
  at('revision').textContent = `revision ${view.revision}`;

  show(at('notes'), lines(view.notes));
  at('service-list').hidden = !view.services.length;
  show(at('services'), view.services.flatMap(serviceRows));
  show(at('members'), view.members.map(memberCard));
  showQueues();
  show(at('leases-cut'), lines([view.leases_cut]));
  const noLeases = isCurrent() ? 'None to show.' : 'Unknown.';
  show(at('leases'), rowsOr(view.leases_at_risk.map(leaseRow), noLeases));
  for (const topic of ['members', 'queues', 'keys']) {
    const events = view.events.filter(event => event.topic === topic);
    show(at(`${topic}-events`), rowsOr(events.map(eventRow), 'None yet.'));
  }
}

function showOverview(view) {
  last.view = view;
  if (view.unavailable) return showDisconnected(view.unavailable);
  last.at = new Date();
  isConnected = true;

  const troubled = view.services.filter(each => each.has_problem).map(each => each.name);
  const names =
    troubled.length > NAMED_MAX ? counted(troubled.length, 'service') : troubled.join(', ');
  const trouble = names && `problems with ${names}`;
  const leader = view.leader ? `led by ${view.leader}` : 'no leader';
  document.title = `${view.cluster}: ${view.no_majority ? 'no majority' : trouble || leader}`;
  document.body.className = view.outdated ? 'outdated' : trouble && 'outage';
  at('live').textContent = view.outdated ? 'out of date' : 'live';
  const warning = view.outdated ?? (trouble && `There are ${trouble}.`);
  show(at('outdated'), lines([view.no_majority, warning]));
  show(at('problems'), lines(view.problems));
  followMembers();
  showLists();
  followKeys();
  if (found && !finding) findQueues();
}

function showDisconnected(reason) {
  isConnected = false;
  // The daemon may return with other data under the same revision.
  keys.revision = null;
  details.situation = '';

  document.body.className = 'stale';
  at('live').textContent = 'disconnected';
  const shown = last.at ? ` This is the state of ${last.at.toLocaleString()}.` : '';
  show(at('outdated'), lines([`No connection.${shown}`]));
  show(at('problems'), lines([reason]));
  showLists();
  document.title = `${at('cluster').textContent}: no response`;
}

// Polls rarely, and not for a hidden tab, because the daemon connects to every member for this. But
// the members learn of a change one by one, so the pauses start short after each change.
async function followMembers() {
  const {leader, term, outdated, members} = last.view;
  const situation = JSON.stringify([leader, term, outdated, members.map(it => it.connected)]);
  const now = performance.now();
  if (situation !== details.situation) {
    Object.assign(details, {situation, changedAt: now, readIn: null});
    if (details.dueAt < Infinity) details.dueAt = now;
  }
  if (now < details.dueAt || (document.hidden && details.members.length)) return;

  details.dueAt = Infinity;
  try {
    const signal = AbortSignal.timeout(BROKEN_AFTER_MS);
    const response = await (await request('/members', {signal})).json();
    details.members = response.members;
    at('note').textContent = response.note;
  } catch {
    details.members = [];
  }
  details.readIn = situation;
  const pause = Math.max(DETAILS_PAUSE_MIN_MS, now - details.changedAt);
  details.dueAt = performance.now() + Math.min(pause, DETAILS_PAUSE_MAX_MS);
}

const keys = {
  // For this page and each one before it, the `id` of the key after which it starts.
  starts: [''],
  // The `id` of the key whose whole value is visible.
  open: '',
  page: {keys: []},
  // How often "Next page" was pressed since the last turn. Null once that turn's page has arrived.
  presses: null,
  // The revision that `page` includes. Null if the page must be loaded again.
  revision: null,
  failedAt: -Infinity,
  // Cancels the request that is under way. Null if there is none.
  loading: null,
};

// A change never replaces the request that is under way. Otherwise no response would be shown while
// the keys change faster than responses arrive.
function followKeys() {
  if (performance.now() < keys.failedAt + RETRY_AFTER_MS) return;
  if (isConnected && !keys.loading && keys.revision !== last.view.revision) loadKeys();
}

async function loadKeys() {
  keys.loading?.abort();
  const loading = new AbortController();
  keys.loading = loading;
  keys.revision = last.view?.revision;

  const prefix = typedPrefix('prefix');
  const signal = AbortSignal.any([loading.signal, AbortSignal.timeout(BROKEN_AFTER_MS)]);
  const page = await request(`/keys?${prefix}&${keys.starts.at(-1)}&${keys.open}`, {signal})
    .then(response => response.json())
    .catch(error => ({keys: [], error: `The keys cannot be shown: ${error.message}`}));
  if (loading.signal.aborted) return;

  keys.loading = null;
  keys.page = page;
  if (keys.presses && page.next) return turnTo(page.next, keys.presses - 1);
  keys.presses = null;
  showKeys();
  if (page.error) {
    keys.revision = null;
    keys.failedAt = performance.now();
  }
  followKeys();
}

function valueCell(record, whole) {
  if (whole) return ['soft', `${counted(whole.bytes, 'byte')}, ${counted(whole.lines, 'line')}`];
  if (record.sentence) return ['', record.sentence];
  return showsValues ? ['value', record.value] : ['soft', 'hidden'];
}

function keyRows(record) {
  const whole = record.id === keys.open && record.whole;
  const title = [
    ['button', 'key', record.key],
    ['small', '', record.lease ? `lease ${record.lease}` : ''],
  ];
  const revision = ['number soft wide', record.revision];
  const summary = withId(record.id, row('', ['', title], valueCell(record, whole), revision));
  if (!whole) return [summary];

  const value = row('whole', ['', [['pre', '', whole.text]], {columns: 3}]);
  return [summary, withId(`${record.id} value`, value)];
}

function showKeys() {
  const {error, next} = keys.page;
  const failure = error && [withId('an error', row('', ['bad', error, {columns: 3}]))];
  show(at('records'), failure || rowsOr(keys.page.keys.flatMap(keyRows), 'No keys.'));

  // A button that was hidden or disabled would lose the focus, and another could take its spot.
  const isFirst = keys.starts.length === 1;
  if (next || !isFirst) at('pages').hidden = false;
  at('first').ariaDisabled = isFirst;
  at('previous').ariaDisabled = isFirst;
  at('next').ariaDisabled = !next;
  at('page').textContent = `Page ${keys.starts.length}`;
}

// Shows the page that starts after this key, from its top, or the one `presses` pages further.
function turnTo(start, presses = 0) {
  const position = keys.starts.indexOf(start);
  keys.starts = position < 0 ? [...keys.starts, start] : keys.starts.slice(0, position + 1);
  keys.presses = presses;
  at('key-list').scrollTop = 0;
  showKeys();
  loadKeys();
}

at('prefix').addEventListener('input', () => turnTo(''));
at('first').addEventListener('click', () => turnTo(''));
at('previous').addEventListener('click', () => turnTo(keys.starts.at(-2) ?? ''));
at('next').addEventListener('click', () => {
  // Until a page has arrived, nobody knows where the next one starts.
  if (keys.presses !== null) keys.presses += 1;
  else if (keys.page.next) turnTo(keys.page.next);
});

// Only the key opens and closes its value, so that the value can be selected.
at('records').addEventListener('click', event => {
  if (event.target.localName !== 'button') return;
  const {id} = event.target.closest('tr').dataset;
  keys.open = keys.open === id ? '' : id;
  showKeys();
  if (keys.open) loadKeys();
});

at('values').addEventListener('click', () => {
  showsValues = !showsValues;
  keys.open = '';
  at('values').textContent = showsValues ? 'Hide values' : 'Show values';

  // This must not wait for the next overview, because none arrives without a connection.
  showLists();
  showKeys();
});

async function request(path, {signal, bearer = sessionStorage.getItem('key')}) {
  const response = await fetch(path, {signal, headers: {authorization: `Bearer ${bearer}`}});
  if (response.ok) return response;
  throw Object.assign(new Error(await response.text()), {refused: response.status === 403});
}

// The link contains a code, which works once. The key that it is exchanged for lasts until the tab
// is closed or `quorumctl ui` ends.
async function signIn() {
  const code = location.hash.slice(1);
  if (!code) return;
  try {
    sessionStorage.setItem('key', await (await request('/key', {bearer: code})).text());
  } catch (error) {
    // This tab may have used the link itself, and then its key still works.
    if (!error.refused || !sessionStorage.getItem('key')) throw error;
  }
  history.replaceState(null, '', '/');
}

// A new link for the same port differs only after the `#`, so the browser does not load it.
addEventListener('hashchange', () => location.reload());

async function follow() {
  const stream = new AbortController();
  let timers = [];
  const expectOverview = () => {
    timers.forEach(clearTimeout);
    timers = [
      setTimeout(() => showDisconnected('quorumctl ui has sent nothing new.'), LATE_AFTER_MS),
      setTimeout(() => stream.abort(), BROKEN_AFTER_MS),
    ];
  };

  try {
    expectOverview();
    const {body} = await request('/overviews', {signal: stream.signal});
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ''; ; ) {
      const {value, done} = await reader.read();
      if (done) return;
      const complete = (rest + value).split('\n');
      rest = complete.pop();
      if (!complete.length) continue;
      expectOverview();
      showOverview(JSON.parse(complete.at(-1)));
    }
  } finally {
    timers.forEach(clearTimeout);
    stream.abort();
  }
}

async function run() {
  for (;;) {
    try {
      await signIn();
      await follow();
    } catch (error) {
      if (error.refused) return showDisconnected(error.message);
    }
    showDisconnected('quorumctl ui is not responding. If it has exited, run it again.');
    await new Promise(resolve => setTimeout(resolve, 2000));
  }
}
run();
